package cluster

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// Auth says how the nodes log in. With the zero value, the members demand no login.
type Auth struct {
	User     string // Root or Service
	JWT      bool   // tokens are signed, and not of etcd's default kind
	TokenTTL time.Duration
}

// The users. All but root have a role that allows them to read and write in the namespace of the plan.
const (
	Root    = "root"
	Service = "service"
	tried   = "tried" // of the trials of logins, which change its password
)

// password is that of all users. It guards nothing.
const password = "password"

func (a Auth) enabled() bool { return a.User != "" }

// config returns the configuration of a client of the user.
func (a Auth) config(user string, endpoints []string) clientv3.Config {
	config := etcdtest.ClientConfig(endpoints...)
	if a.enabled() {
		config.Username, config.Password = user, password
	}
	return config
}

func (c *Cluster) secretFile() string { return filepath.Join(c.Dir, "tokens.key") }

// writeSecret writes the key with which the members sign tokens, if they do.
func (c *Cluster) writeSecret() error {
	if !c.Auth.JWT {
		return nil
	}
	return os.WriteFile(c.secretFile(), []byte(rand.Text()), 0o600)
}

func (c *Cluster) configureTokens(cfg *embed.Config) {
	switch {
	case c.Auth.JWT:
		cfg.AuthToken = fmt.Sprintf("jwt,priv-key=%s,sign-method=HS256,ttl=%v", c.secretFile(), c.Auth.TokenTTL)
	case c.Auth.enabled():
		cfg.AuthTokenTTL = uint(c.Auth.TokenTTL / time.Second)
	}
}

// enableAuth adds the users, and makes the members demand tokens.
func (c *Cluster) enableAuth() error {
	if !c.Auth.enabled() {
		return nil
	}
	client, err := c.etcd.NewClient()
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()

	err = etcdtest.EnableAuth(ctx, client, password, etcdtest.Users{Service: {c.Plan.Namespace}, tried: {c.Plan.Namespace}})
	c.etcd.Login(Root, password)
	return err
}

// setPassword also makes all tokens of the user invalid, even if the password stays the same. Signed tokens of all
// other users become invalid too.
func (c *Cluster) setPassword(user, to string) error {
	ctx, cancel := context.WithTimeout(context.Background(), c.Plan.ShortestTTL())
	defer cancel()
	_, err := c.Run.Operator.UserChangePassword(ctx, user, to)
	return err
}

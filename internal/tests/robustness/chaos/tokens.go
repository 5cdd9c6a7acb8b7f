package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// credentials let clients log in as root. The zero value is for servers without authentication.
type credentials struct {
	Key      string // path of the key that signs tokens
	Password string
}

// tokenTTL is how long a token is valid.
const tokenTTL = 5 * time.Second

func newCredentials(dir string) (credentials, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return credentials{}, err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return credentials{}, err
	}
	c := credentials{Key: filepath.Join(dir, "tokens.pem"), Password: rand.Text()}
	return c, os.WriteFile(c.Key, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}), 0o600)
}

// token is the server's option for tokens that expire.
func (c credentials) token() string {
	return fmt.Sprintf("jwt,priv-key=%s,sign-method=ES256,ttl=%v", c.Key, tokenTTL)
}

// config is the configuration of a client.
func (c credentials) config(endpoints []string) clientv3.Config {
	config := etcdtest.ClientConfig(endpoints...)
	if c.Password != "" {
		config.Username, config.Password = "root", c.Password
	}
	return config
}

// enable makes the servers demand tokens.
func (c credentials) enable(endpoints []string) error {
	if c.Password == "" {
		return nil
	}
	client, err := etcdtest.NewClient(endpoints...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if _, err := client.UserAdd(ctx, "root", c.Password); err != nil {
		return err
	}
	if _, err := client.UserGrantRole(ctx, "root", "root"); err != nil {
		return err
	}
	_, err = client.AuthEnable(ctx)
	return err
}

package rawclient

import (
	"crypto/tls"

	v3 "go.etcd.io/etcd/client/v3"
)

// MayHaveRole reports whether the client has credentials that may be those of a user other than
// root: a password, a token or a certificate.
func MayHaveRole(client *v3.Client) bool {
	if client.Username != "" {
		return client.Username != "root"
	}
	c, _ := config[*tls.Config](client, "TLS")
	return fieldAs[string](client, "Token") != "" || // older clients have no such field
		c != nil && (len(c.Certificates) > 0 || c.GetClientCertificate != nil)
}

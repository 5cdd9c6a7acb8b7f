package rawclient

import v3 "go.etcd.io/etcd/client/v3"

// MayHaveRole reports whether the client has credentials that may be those of a user other than
// root: a password, a token or a certificate.
func MayHaveRole(client *v3.Client) bool {
	if client.Username != "" {
		return client.Username != "root"
	}
	config, _ := configOf(client)
	hasCertificate := config.TLS != nil && (len(config.TLS.Certificates) > 0 || config.TLS.GetClientCertificate != nil)
	return clientJWT.of(client) != "" || hasCertificate
}

// clientJWT is a public field, but older clients don't have it.
var clientJWT = field[*v3.Client, string]{fieldPath{"Token"}}

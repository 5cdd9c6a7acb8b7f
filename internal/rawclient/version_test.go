package rawclient

import (
	"strings"

	"go.etcd.io/etcd/api/v3/version"
)

// Users run the tests of this package with their own versions, see docs/install.md. So the tests have to compile with
// client 3.5 and 3.6, and can't import etcd's server.
var isOlderClient = strings.HasPrefix(version.Version, "3.5.") || strings.HasPrefix(version.Version, "3.6.")

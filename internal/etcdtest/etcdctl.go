package etcdtest

import (
	"os"
	"strings"
)

// UnsetEtcdctlVariables keeps etcdctl and etcdlocks from using the developer's settings, and so the
// developer's cluster. Call it in TestMain.
func UnsetEtcdctlVariables() {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if strings.HasPrefix(name, "ETCDCTL_") {
			os.Unsetenv(name)
		}
	}
}

#!/usr/bin/env bash
# dependencies.sh MODULE... fails if a module needs a newer version of a dependency than etcd does, because
# everybody who imports it would get that version.
set -euo pipefail
cd "$(dirname "$0")/.."

etcd=$PWD/.build/etcd-alone
rm -rf "$etcd" && mkdir -p "$etcd"
go mod init -C "$etcd" etcd-alone 2>/dev/null
go mod edit -C "$etcd" $(go list -m -f '-require={{.Path}}@{{.Version}}' go.etcd.io/etcd/{client,server}/v3)
cp go.sum "$etcd"
theirs=$(go list -C "$etcd" -mod=mod -m all | sort)

status=0
for module; do
	join <(echo "$theirs") <(grep -E '^[[:space:]]+[a-z].* v[0-9]' "$module/go.mod" | awk '{print $1, $2}' | sort) |
		awk -v file="$module/go.mod" '
			$2 != $3 { print file ": " $1 " is " $3 ", but etcd needs " $2; bad = 1 }
			END { if (!NR) print file ": no dependency in common with etcd"; exit bad || !NR }' ||
		status=1
done
exit $status

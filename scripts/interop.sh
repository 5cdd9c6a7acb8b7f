#!/usr/bin/env bash
# Runs the demonstration, with the given flags, the contract and etcdctl against the etcd on PATH.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! ETCD_BINARY=$(command -v etcd) || ! command -v etcdctl >/dev/null; then
	echo "interop needs etcd and etcdctl on PATH (Debian: etcd-server, etcd-client)" >&2
	exit 1
fi
export ETCD_BINARY
go run ./internal/tools/demo "$@"

# Both passes of the contract mostly wait, so they run at the same time.
trap wait EXIT
go test -vet=off -count=1 -tags check ./internal/tests/compat -wrapped &
go test -vet=off -count=1 -tags check ./internal/tests/compat ./internal/tests/interop
wait $!

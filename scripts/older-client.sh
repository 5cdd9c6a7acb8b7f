#!/usr/bin/env bash
# older-client.sh VERSION runs internal/tests/clients in a module that keeps that version of etcd's
# client, set up by the commands in docs/install.md. The server is ETCD_BINARY, or etcd on PATH.
set -euo pipefail
cd "$(dirname "$0")/.."

version=v$1 checkout=$PWD client=go.etcd.io/etcd/client/v3
dir=.build/clients/$version
steps=$(sed -n '/^## Keeping client/,/^## /s/^    //p' docs/install.md)
rm -rf "$dir" && mkdir -p "$dir" && cd "$dir"
go mod init program
go get "$client@$version"
cp "$checkout"/internal/tests/clients/*.go .
eval "${steps//\/path\/to\/checkout/\"\$checkout\"}"

[[ $(go list -f '{{.Dir}}' $client) == *"@$version" ]] || { echo "the client is no longer $version" >&2; exit 1; }
go test -race -vet=off -count=1 -tags check .

adapters=example.com/etcd/concurrency/adapters
go mod edit -require $adapters@v0.0.0 -replace "$adapters=$checkout/adapters"
go build -race -mod=mod $adapters/promlocks $adapters/otellocks # as above, so that the client is compiled once

#!/usr/bin/env bash
# older-client.sh VERSION runs internal/tests/clients in a module that keeps that version of etcd's
# client, pinned by the command in docs/install.md. The server is ETCD_BINARY, or etcd on PATH.
set -euo pipefail
cd "$(dirname "$0")/.."

version=v$1 checkout=$PWD client=go.etcd.io/etcd/client/v3
dir=.build/clients/$version
module=$(go list -m)
pin=$(sed -n '/^## Keeping client/,/^Then/s/^    //p' docs/install.md)
rm -rf "$dir" && mkdir -p "$dir" && cd "$dir"
go mod init program
go get "$client@$version"
cp "$checkout"/internal/tests/clients/*.go .
eval "$pin"
go mod edit -require "$module@v0.0.0" -replace "$module=$checkout"
go mod tidy

[[ $(go list -f '{{.Dir}}' $client) == *"@$version" ]] || { echo "the client is no longer $version" >&2; exit 1; }
go test -race -vet=off -count=1 -tags check .
go test -race -vet=off -count=1 -mod=mod -run TestBlind_ "$module/internal/rawclient" # the client's own settings differ by version

adapters=$module/adapters
go mod edit -require $adapters@v0.0.0 -replace "$adapters=$checkout/adapters"
go build -race -mod=mod $adapters/promlocks $adapters/otellocks # as above, so that the client is compiled once

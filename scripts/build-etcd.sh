#!/usr/bin/env bash
# build-etcd.sh VERSION DIR builds etcd and etcdctl in a module of their own, so that they get the
# dependencies that they were released with.
set -euo pipefail
cd "$(dirname "$0")/.."

version=$1 dir=$2
mkdir -p "$dir" && cd "$dir"
[ -f go.mod ] || go mod init etcd
go get "go.etcd.io/etcd/server/v3@v$version" "go.etcd.io/etcd/etcdctl/v3@v$version"
go build -o etcdctl go.etcd.io/etcd/etcdctl/v3
go build -o etcd go.etcd.io/etcd/server/v3

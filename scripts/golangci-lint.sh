#!/usr/bin/env bash
# Prints the path of golangci-lint. Unless it is on PATH, it is built in .build, which takes minutes the first time.
set -euo pipefail
cd "$(dirname "$0")/.."

version=2.16.0
dir=$PWD/.build/golangci-lint-$version
PATH=$PATH:$dir/bin
if ! command -v golangci-lint >/dev/null; then
	GOBIN=$dir/bin go install "github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v$version"
fi
command -v golangci-lint

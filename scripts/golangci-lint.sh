#!/usr/bin/env bash
# Prints the path of golangci-lint. Unless it is on PATH, it is installed in .build: from conda-forge
# if micromamba is available, which takes seconds, or else from source, which takes minutes.
set -euo pipefail
cd "$(dirname "$0")/.."

version=2.12.2
dir=$PWD/.build/golangci-lint-$version
PATH=$PATH:$dir/bin
if command -v golangci-lint; then
	exit
elif command -v micromamba >/dev/null; then
	micromamba create -qy -p "$dir" -c conda-forge "golangci-lint=$version" >&2
else
	GOBIN=$dir/bin go install "github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v$version"
fi
command -v golangci-lint

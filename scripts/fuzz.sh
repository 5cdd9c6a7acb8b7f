#!/usr/bin/env bash
# fuzz.sh DURATION runs every fuzz target of the API for that long.
set -euo pipefail
cd "$(dirname "$0")/.."

targets=$(go test -list '^Fuzz' ./internal/tests/api | grep '^Fuzz')
for target in $targets; do
	go test -run '^$' -fuzz "^$target\$" -fuzztime "$1" -fuzzminimizetime 1x ./internal/tests/api
done

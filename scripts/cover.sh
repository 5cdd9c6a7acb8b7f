#!/usr/bin/env bash
# Prints the statement coverage of the given packages by the tests of all packages, and writes .build/cover.out.
# go test -cover counts only a package's own tests, and most tests of the library are in internal/tests.
#
#	[TESTFLAGS=-short] scripts/cover.sh PACKAGE...
set -euo pipefail
cd "$(dirname "$0")/.."

out=$PWD/.build/cover packages=$(IFS=, && echo "$*")
rm -rf "$out" "$out.out" && mkdir -p "$out"

for module in . adapters; do
	tested=$(go list -C $module -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./...)
	# The share that go test prints for each package of tests says little.
	go test -C $module -vet=off -ldflags='-s -w' -timeout=20m -p 4 -coverpkg "$packages" ${TESTFLAGS:-} $tested \
		-args -test.gocoverdir="$out" | sed 's/[[:space:]]*coverage: .*//'
done

echo
go tool covdata textfmt -i "$out" -o "$out.out"
go tool covdata percent -i "$out" | awk '{ printf "%7s  %s\n", $3, $1 }'
go tool cover -func "$out.out" | awk 'END { printf "%7s  in all\n", $3 }'
echo
echo "To see the lines: go tool cover -html .build/cover.out"

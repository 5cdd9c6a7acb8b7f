#!/usr/bin/env bash
# newest.sh MODULE... tests the modules with the versions that `go get -u` chooses. It works on a clone of the
# last commit, so that go.mod stays as it is.
set -euo pipefail
cd "$(dirname "$0")/.."

rm -rf .build/newest && git clone -q . .build/newest
for module; do
	dir=.build/newest/$module
	go mod tidy -C "$dir" # follows the modules before it
	# With ./..., the go command would look for newer versions of our own modules, which no proxy has.
	imports=$(go list -C "$dir" -test -f '{{join .Imports "\n"}}' ./... |
		cut -d' ' -f1 | grep -E '^[^/]+\.[^/]+/' | grep -vF "$(go list -m)" | sort -u)
	go get -C "$dir" -u $imports
	go mod tidy -C "$dir"
done
make -C .build/newest test MODULES="$*"

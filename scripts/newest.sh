#!/usr/bin/env bash
# newest.sh MODULE... tests the modules with the versions that `go get -u` chooses. It works on a clone of the
# last commit, so that go.mod stays as it is.
set -euo pipefail
cd "$(dirname "$0")/.."

rm -rf .build/newest && git clone -q . .build/newest
for module; do
	go get -C ".build/newest/$module" -u -t ./...
	go mod tidy -C ".build/newest/$module"
done
make -C .build/newest test MODULES="$*"

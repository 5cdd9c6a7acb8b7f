#!/usr/bin/env bash
# Lints the modules in the given folders, which must be all of the repository.
set -euo pipefail
cd "$(dirname "$0")/.."

lint=$(scripts/golangci-lint.sh) tags=check,peers,promtool
# A shared cache would replay findings with the paths of another checkout, where //nolint can't be read.
export GOLANGCI_LINT_CACHE=$PWD/.build/lint-cache
status=0
trap 'status=1' ERR
set +e # report all findings in one run

diff -U0 --label 'MODULES in the Makefile' --label found <(printf '%s\n' "$@" | sort) \
	<(find . -name '.?*' -prune -o -name go.mod -exec dirname {} \; | sed 's,^\./,,' | sort)

# In a workspace, the dependencies that the modules share are analyzed only once.
work=$PWD/.build/lint.work
mkdir -p .build && rm -f "$work"
GOWORK=$work go work init "$@"
packages=$(printf './%s/... ' "$@")
GOWORK=$work "$lint" run --build-tags "$tags" $packages
GOWORK=$work go fix -tags "$tags" -diff $packages
for module; do
	go mod tidy -C "$module" -diff
done

scripts/dependencies.sh . adapters

# Only virtual time may be slept through, except in benchmarks. No linter can tell which clock a file uses.
sleepers=$(grep -rl --exclude-dir=.build --exclude-dir=bench --include='*_test.go' --exclude='example*' 'time\.Sleep' .) ||
	{ echo "the search for time.Sleep has failed"; false; }
for file in $sleepers; do
	grep -qE 'synctest|concurrencytest|[vV]irtual|[bB]ubble|eachLock|writes\.Run|runService|\*tenant|\*scene|^package compat' "$file" ||
		{ echo "$file: time.Sleep in real time; wait for a state"; false; }
done

# One build covers 32 bits and Windows.
GOOS=windows GOARCH=386 CGO_ENABLED=0 go build .
go run ./internal/tools/mutants -check
exit $status

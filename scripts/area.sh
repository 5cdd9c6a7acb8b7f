#!/bin/sh
# Prints the pattern for go test -run that selects one area of internal/tests/api.
set -eu
cd "$(dirname "$0")/../internal/tests/api"

area=${1-}
table=$(sed -n '/^\/\/.AREA /,$s/^\/\/.//p' doc.go)
if ! echo "$table" | sed '1d; s/ .*//' | grep -qxF -e "$area"; then
	printf 'usage: make area NAME=AREA\n\n%s\n' "$table" >&2
	exit 2
fi

tests=$(sed -nE 's/^func ((Test|Fuzz)[^(]*)\(.*/\1/p' "$area"_*test.go | paste -s -d '|' -)
echo "^($tests)\$"

#!/bin/sh
# Prints the pattern for go test -run or -skip that selects the tests which call testsize.Large, in the given folders.
set -eu
cd "$(dirname "$0")/.."

tests=$(for folder; do
	awk -F '[ (]' '/^func / { name = $2 } /testsize\.Large\(/ && name ~ /^Test/ { print name }' "$folder"/*_test.go || exit
done)
echo "^($(echo "$tests" | paste -s -d '|' -))\$"

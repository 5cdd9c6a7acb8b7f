#!/usr/bin/env bash
# must-test.sh COMMAND... runs a go test command, and fails unless each package has run a test. The go command only
# remarks in brackets on a pattern that matches none.
set -euo pipefail

out=$(mktemp)
trap 'rm -f "$out"' EXIT
"$@" | tee "$out"
awk '/^(ok|\?) +\t/ { packages++; idle += /\[/ } END { exit !packages || idle }' "$out" ||
	{ echo "a package has run no test: $*" >&2; exit 1; }

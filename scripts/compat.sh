#!/usr/bin/env bash
# Runs the contract on this package and upstream's, and prints only the table and the failures.
set -euo pipefail
cd "$(dirname "$0")/.."

scripts/must-test.sh go test -race -shuffle=on -count=1 -v -timeout=60m -run '^TestContract$' ./internal/tests/compat |
	grep -E '^\||--- FAIL|_test\.go:|^panic|^ok|^FAIL'

#!/usr/bin/env bash
# Compares the exported API with upstream's. Only what testdata/api.except lists, each entry after a
# comment with its reason, may be incompatible.
set -euo pipefail
cd "$(dirname "$0")/.."

accepted=testdata/api.except
awk '/^[^#]/ && !reason { print "no reason given: " $0; bad = 1 } { reason = /^#/ } END { exit bad }' $accepted
found=$(go tool -modfile=tools.mod apidiff -incompatible go.etcd.io/etcd/client/v3/concurrency .)
diff -U0 --label accepted --label found <(grep '^[^#]' $accepted | sort) <(sed -n 's/^- //p' <<<"$found" | sort)

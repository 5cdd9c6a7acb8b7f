#!/usr/bin/env bash
# Runs etcd's own tests and services with this package in place of upstream's.
set -euo pipefail
cd "$(dirname "$0")/.."

swap=.build/swap tests=go.etcd.io/etcd/tests/v3/integration
# This test relies on upstream letting a candidate win after its lease has expired. Whether the lease expires in time for
# that depends on the machine's load, so the test may pass, or fail because the session has expired.
different='^TestElectionWithAuthEnabled$'
run() { scripts/must-test.sh go test -modfile=$swap/go.mod -mod=mod -count=1 -timeout=20m "$@"; }

go run ./internal/tools/swap -out $swap -tests
run -race -shuffle=on ./internal/tests/interop/services -args -swapped
# One pattern at a time, so that each has to match.
for pattern in Election STM V3Lock; do
	run -run $pattern -skip "$different" $tests
done
run $tests/clientv3/concurrency $tests/clientv3/experimental/recipes
for pattern in Leasing LeaseDeleteRange LeaseFailureOverlap; do
	run -run $pattern $tests/clientv3/lease
done

log=$swap/different.txt
if ! run -run "$different" $tests >$log && ! grep -q 'Error: \[Campaign\] .*: mutex: session is expired' $log; then
	echo "$different has failed in an unexpected way; see $log" >&2
	exit 1
fi

#!/usr/bin/env bash
# timed.sh [--beside 'TARGET...'] TARGET... makes each target, also after a failure, and ends with their results and durations.
# Those of --beside are made meanwhile, at a low priority, and their output comes last.
set -euo pipefail
cd "$(dirname "$0")/.."

beside=
if [[ $1 == --beside ]]; then
	beside=$2
	shift 2
fi

dir=$(mktemp -d)
touch "$dir/output" "$dir/results"
trap 'cat "$dir/output" "$dir/results"; rm -rf "$dir"' EXIT # so that an interrupt hides no failure

# make_each NICENESS TARGET...
make_each() {
	local target start result
	for target in "${@:2}"; do
		start=$SECONDS result=ok
		nice -n "$1" make --no-print-directory "$target" || result=FAILED
		echo "== $target: $result, $((SECONDS - start)) s" >>"$dir/results"
	done
}

# Nothing passes through this pipe. It runs both sides at once, and unlike with &, an interrupt ends both.
make_each 10 $beside &>"$dir/output" | make_each 0 "$@" </dev/null

! grep -q FAILED "$dir/results"

#!/usr/bin/env bash
# Makes each target, also after a failure, and ends with their results and durations.
set -euo pipefail
cd "$(dirname "$0")/.."

status=0 summary=()
for target; do
	start=$SECONDS result=ok
	make --no-print-directory "$target" || result=FAILED status=1
	summary+=("== $target: $result, $((SECONDS - start)) s")
done
printf '%s\n' "${summary[@]}"
exit $status

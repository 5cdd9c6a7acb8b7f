#!/usr/bin/env bash
# Runs benchmarks in rounds and compares the libraries with benchstat. The raw results go to
# .build/bench/results.txt. make bench takes the same variables.
#
#	[ONLY=pattern] [ROUNDS=5] [WINDOW=400ms] [BASE=commit] [PROFILE=1] scripts/bench.sh [flags]
#
# ONLY     a pattern as for go test -bench, such as FreeLock/single/rtt=0s/=256
# ROUNDS   the number of rounds; 3 for make peers. The Scale benchmarks run once unless ONLY contains Scale.
# WINDOW   the duration of one throughput measurement
# BASE     a commit to compare with, in alternating rounds
# PROFILE  writes CPU profiles of client and server to .build/bench, for go tool pprof
set -euo pipefail
cd "$(dirname "$0")/.."

only=${ONLY:-.} rounds=${ROUNDS:-5} window=${WINDOW:-400ms}
module=internal/tools/bench out=$PWD/.build/bench
flags=(-test.run '^$' -test.bench "$only" -window "$window" "$@")
tags=
[[ $only != *Peers* ]] || tags=peers
mkdir -p "$out"

# build TREE NAME compiles the benchmarks of a tree and starts their file of results.
runs=()
build() {
	go test -C "$1/$module" -c -vet=off -ldflags=-w -tags "$tags" -o "$out/$2.test"
	cat >"$out/$2.txt" <<-END
		date: $(date -u +%F)
		cores: $(getconf _NPROCESSORS_ONLN)
		go: $(go env GOVERSION)
		etcd: $(go list -C $module -m -f '{{.Version}}' go.etcd.io/etcd/server/v3)
		rounds: $rounds
		window: $window
	END
	runs+=("$2")
}

if [ "${BASE:-}" ]; then
	# The library of that commit, with today's benchmarks, test servers and dependencies.
	tree=$out/base
	rm -rf "$tree" && mkdir -p "$tree"
	git archive "$BASE" -- . ":!$module" ':!internal/etcdtest' | tar -xf - -C "$tree"
	old=$(sed -n 's/^module //p' "$tree/go.mod") # differs before make rename
	find "$tree" -name '*.go' -exec sed -i.orig "s,\"$old\([\"/]\),\"$(go list -m)\1," {} +
	tar -cf - go.mod go.sum internal/etcdtest $module | tar -xf - -C "$tree"
	build "$tree" base
fi
build . results

status=0 # one failure should not cost the other results
for ((round = 1; round <= rounds; round++)); do
	echo "== round $round of $rounds, after $SECONDS s"
	for run in "${runs[@]}"; do
		extra=()
		# The long benchmarks are repeated only on request.
		[[ $round == 1 || $only == *Scale* ]] || extra+=(-test.skip Scale)
		[[ -z ${PROFILE:-} || $run == base ]] || extra+=(-profiles "$out")
		"$out/$run.test" "${flags[@]}" ${extra[@]+"${extra[@]}"} | tee -a "$out/$run.txt" || status=1
	done
done
grep -q '^Benchmark' "$out/results.txt" || { echo "no benchmark matches $only" >&2; exit 1; }

benchstat() { go tool -modfile=tools.mod benchstat -confidence 0.9 -table .name "$@"; }
if [ "${BASE:-}" ]; then
	benchstat "$BASE=$out/base.txt" "now=$out/results.txt"
else
	# The first column is the baseline.
	others=$(sed -nE 's,^Benchmark.*/lib=([^[:space:]]+).*,\1,p' "$out/results.txt" |
		sed -E 's/-[0-9]+$//; /^upstream$/d' | sort -u | xargs)
	benchstat -col "/lib@(upstream $others)" "$out/results.txt"
fi
[ $status = 0 ] || echo "some benchmarks failed; see $out/*.txt" >&2
exit $status

SHELL := bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.NOTPARALLEL:
export LC_ALL := C
# A checkout that belongs to another user has no version to stamp, and nothing here needs one.
export GOFLAGS += -buildvcs=false

CLIENT := go.etcd.io/etcd/client/v3
TOOL := go tool -modfile=tools.mod
GOTEST := go test -race -shuffle=on -timeout=20m

# The packages that a program gets with the package in the root.
ENGINE := . ./internal/keepalive ./internal/retry ./internal/txn ./internal/watch ./internal/weakmap
# What `checks` runs, cheap first.
CHECKS := lint api modules interop bench-quick virtual-quick chaos-quick race

GREP := grep -rnIE --exclude-dir=.git --exclude-dir=.build

# $(call none,command) fails if the command prints anything, or fails itself.
none = out=$$($(1)); [ -z "$$out" ] || { echo "$$out"; exit 1; }
# $(call nowhere,options,pattern) fails if a file of the tree matches.
nowhere = $(call none,$(GREP) $(1) '$(2)' . || [ $$? = 1 ])

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  %-10s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: ## a demonstration; flags in DEMOFLAGS, another etcd in ENDPOINTS
	go run ./internal/tools/demo $(DEMOFLAGS)

# Most tests wait, so several packages run at a time, beginning with those that take longest. The tests that build
# programs run after them, because they would keep servers and sessions from the processors for seconds.
BUILDING := ./internal/tests/install ./internal/tools/mutants ./internal/tests/docs ./internal/tests/released
LONGEST := . ./internal/tests/compat ./internal/tools/demo ./internal/etcdtest ./internal/etcdtest/virtual
TEST := go test -vet=off -ldflags=-w -shuffle=on -timeout=20m
test: ## all tests
	$(TEST) -p 5 $(LONGEST) $$(go list ./... | grep -vE '/($(subst $() ,|,$(BUILDING:./%=%)))$$')
	$(TEST) -p 4 $(BUILDING)

race: # the tests of the package with the race detector
	$(GOTEST) $(ENGINE)

readme: ## compiles and runs the programs of all pages
	go test -count=1 ./internal/tests/docs

check: test checks ## everything that has to hold before a merge

checks: # the rest of check, with the seconds that each part takes
	@for part in $(CHECKS); do \
		start=$$SECONDS; $(MAKE) --no-print-directory $$part; \
		echo "== $$part: $$((SECONDS - start)) s"; \
	done

lint: ## formatting, imports, vet, revive, staticcheck, tidiness, and whether the mutants still apply
	@$(call none,$(TOOL) gofumpt -l .)
	@$(call none,go list -f '{{join .Imports "\n"}}' $(ENGINE) | awk '/^[^\/]*\./ && \
		!/^example\.com\// && $$0 !~ "^$(CLIENT)(/namespace)?$$" && !/^go\.etcd\.io\/etcd\/api\/v3\// && \
		!/^google\.golang\.org\/grpc(\/(codes|connectivity|metadata|status))?$$/')
	@$(call nowhere,--exclude='*.sum',\b(TOD[O]|FIXM[E]|XX[X])\b)
	@$(call none,grep -L 'synctest\|concurrencytest' $$(git grep -l 'time\.Sleep' -- '*_test.go') </dev/null || [ $$? = 1 ]) # but in virtual time
	@$(call nowhere,--include='*.go',\.Skip(f|Now)?\b)
	$(TOOL) revive -config testdata/revive.toml ./...
	go vet ./...
	GOARCH=386 CGO_ENABLED=0 go build $(ENGINE)
	GOOS=windows CGO_ENABLED=0 go build $(ENGINE)
	$(TOOL) staticcheck -checks=all ./...
	go fix -diff ./...
	go mod tidy -diff
	go run ./internal/tools/mutants -check

api: | .build ## the exported API against upstream's: only what testdata/api.except lists may differ
	$(TOOL) apidiff $(CLIENT)/concurrency . >.build/api.txt
	@awk '/^[^#]/ && !reason {print "no reason given: " $$0; bad = 1} \
		{reason = /^#/} END {exit bad}' testdata/api.except
	@diff -U0 --label accepted --label found <(grep '^[^#]' testdata/api.except | sort) \
		<(sed -n '/^Incompatible/,/^Compatible/s/^- //p' .build/api.txt | sort)

modules: # the tests of the modules in folders of this one
	cd adapters && $(GOTEST) ./...
	cd examples && $(GOTEST) ./...
	cd internal/tests/interop/gocron && $(GOTEST) .

FUZZTIME ?= 5s
fuzz: ## every fuzz target for FUZZTIME
	@targets=$$(go test -list '^Fuzz' . | grep '^Fuzz') || { echo "no fuzz target"; exit 1; }; \
	for target in $$targets; do \
		go test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 1x .; \
	done

interop: ## the demonstration, etcdctl and the wire format with the etcd on PATH
	@for program in etcd etcdctl; do command -v $$program >/dev/null || { \
		echo "interop needs $$program on PATH (Debian: etcd-server, etcd-client)"; exit 1; }; done
	ETCD_BINARY=$$(command -v etcd) go run ./internal/tools/demo $(DEMOFLAGS)
	ETCD_BINARY=$$(command -v etcd) go test -run '^TestWire|^TestContract$$/^others$$' ./internal/tests/compat
	ETCD_BINARY=$$(command -v etcd) go test ./internal/tests/interop

# Releases of etcd that are tested beside those of go.mod and of Debian. Each is built in a module of its own, so that
# it gets the dependencies that it was released with.
ETCDS := 3.5.36 3.6.17
ETCD := .build/etcd
versions: $(ETCDS:%=version-%) ## interop and the contract with other releases of etcd, which it downloads

$(ETCDS:%=version-%): version-%: $(ETCD)/%/etcd
	PATH="$(CURDIR)/$(<D):$$PATH" $(MAKE) --no-print-directory interop
	ETCD_BINARY=$(CURDIR)/$< go test . ./internal/tests/compat

$(ETCDS:%=$(ETCD)/%/etcd): $(ETCD)/%/etcd:
	rm -rf $(@D) && mkdir -p $(@D)
	cd $(@D) && go mod init etcd && go get go.etcd.io/etcd/server/v3@v$* go.etcd.io/etcd/etcdctl/v3@v$*
	go build -C $(@D) -o etcdctl go.etcd.io/etcd/etcdctl/v3
	go build -C $(@D) -o etcd go.etcd.io/etcd/server/v3

# etcd's client module with this package in the place of upstream's, and a go.mod by which etcd is built with it.
SWAP := .build/swap
ETCD_TEST := go test -modfile=$(SWAP)/go.mod -mod=mod -count=1 -timeout=20m
ETCD_TESTS := go.etcd.io/etcd/tests/v3/integration
# The one of etcd's tests that ends differently, because this package returns the reason of a lost session.
DIFFERENT := TestElectionWithAuthEnabled
etcd-tests: | .build ## etcd's own tests and services with this package in the place of upstream's
	go run ./internal/tools/swap -out $(SWAP) -tests
	$(GOTEST) -modfile=$(SWAP)/go.mod -mod=mod ./internal/tests/interop/services -args -swapped
	$(ETCD_TEST) -run 'Election|STM|V3Lock' -skip '^$(DIFFERENT)$$' $(ETCD_TESTS)
	$(ETCD_TEST) $(ETCD_TESTS)/clientv3/concurrency $(ETCD_TESTS)/clientv3/experimental/recipes
	$(ETCD_TEST) -run 'Leasing|LeaseDeleteRange|LeaseFailureOverlap' $(ETCD_TESTS)/clientv3/lease
	! $(ETCD_TEST) -run '^$(DIFFERENT)$$' $(ETCD_TESTS) >.build/different.txt
	grep -q 'Error: \[Campaign\] .*: mutex: session is expired' .build/different.txt

compat: export TRIALS := $(TRIALS)
compat: ## how this package and upstream's behave, case by case; TRIALS=240 for the long run
	$(GOTEST) -count=1 -v -timeout=60m -run '^TestContract$$' ./internal/tests/compat | \
		awk '/^\|/ || /--- FAIL|_test\.go:|^panic|^ok|^FAIL/'

HOURS ?= 1
virtual: | .build ## random work under faults in virtual time; HOURS=100 SEED= WORLD= UPSTREAM=1
	@go test -c -o .build/worlds.test ./internal/tests/robustness/sim
	@.build/worlds.test play -evidence .build/virtual -hours '$(HOURS)' -seed '$(SEED)' -upstream '$(UPSTREAM)' -world '$(WORLD)'

# The seeds are always the same, so that what check finds comes from the change.
virtual-quick:
	@$(MAKE) --no-print-directory virtual HOURS=10 SEED=1

DURATION ?= 60s
chaos: | .build ## the same on clusters of three members in real time; DURATION=1h SEED= UPSTREAM=1
	go run -race ./internal/tests/robustness/chaos -evidence .build/chaos -duration $(DURATION) $(if $(SEED),-seed $(SEED)) $(if $(UPSTREAM),-upstream)

# An even seed, because members are only stopped in rounds without expiring tokens.
chaos-quick: | .build
	go run -race ./internal/tests/robustness/chaos -evidence .build/chaos -duration 20s -slack 20s -seed 2

mutants: ## takes one rule of the package out after another, and runs the tests that must fail; ONLY=regexp
	go run ./internal/tools/mutants $(if $(ONLY),-only '$(ONLY)')

BENCH := go run ./internal/tools/bench
PAGE := docs/performance.md
bench: ## measures this package and upstream's, and updates docs/performance.md; flags in BENCHFLAGS
	$(BENCH) -rtt 0,5ms $(BENCHFLAGS) -update $(PAGE)
	$(BENCH) -contention -rounds 5 -window 5s -rtt 0,5ms $(BENCHFLAGS) -update $(PAGE) -name contention

bench-quick:
	$(BENCH) -quick

peers: | .build ## measures locks in ZooKeeper and Redis, too; needs Debian's zookeeper and redis-server; PEERSFLAGS
	@go build -C internal/tools/peers -o $(CURDIR)/.build/peers .
	.build/peers $(PEERSFLAGS) -update $(PAGE)

module: ## writes the tag VERSION= into the folder TO=, which then works as a module proxy
	@go run -C internal/tools/modproxy . -repository '$(CURDIR)' -version '$(VERSION)' -to '$(if $(TO),$(abspath $(TO)))'

lines: ## who owns and who waits for the locks NAME='a b' of the etcd at ENDPOINTS; FOLLOW=1
	@go run ./cmd/etcdlocks $(if $(ENDPOINTS),-endpoints $(ENDPOINTS)) $(if $(FOLLOW),-f) $(NAME)

.build:
	@mkdir -p $@

.PHONY: help demo test race readme check checks lint api modules fuzz interop versions $(ETCDS:%=version-%) etcd-tests compat \
	virtual virtual-quick chaos chaos-quick mutants bench bench-quick peers module lines

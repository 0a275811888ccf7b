# make without a target prints what there is to make.
SHELL := /bin/bash
# The latest release, and the commit's time and hash. Package managers order such versions by that time.
LATEST_RELEASE := $(shell sed -n 's/^const latestRelease = "\(.*\)"/\1/p' cmd/kvca/version.go)
BUILD_ID := $(shell TZ=UTC git log -1 --abbrev=8 --date=format-local:%Y%m%d%H%M%S --format=%cd.%h 2>/dev/null || echo dev)
VERSION ?= $(LATEST_RELEASE)+$(BUILD_ID)$(if $(shell git status --porcelain -uno 2>/dev/null),.dirty)
COMMIT ?= $(shell git rev-parse HEAD 2>/dev/null)
# All times are the commit's, so that the same commit gives the same bytes.
EPOCH ?= $(or $(SOURCE_DATE_EPOCH),$(shell git log -1 --format=%ct 2>/dev/null || echo 0))
GO ?= go
# The binary, the tests and the linters have the same flags, so each package is compiled once.
# The compiler needs less CPU with one thread for each package, and without a debugger's tables, which every link here drops.
export CGO_ENABLED := 0
export GOFLAGS := $(GOFLAGS) -trimpath '-gcflags=all=-dwarf=false -c=1'
TOOLS := $(CURDIR)/.tools
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
GOFUMPT := mvdan.cc/gofumpt@v0.12.0
GOVULNCHECK := golang.org/x/vuln/cmd/govulncheck@v1.11.0

# A target's description follows "##", behind the name of its group in brackets. The first screen has only its own groups.
FIRST_GROUPS := start:Start here|daily:Before a commit|sets:The slower sets|install:Install
OTHER_GROUPS := checks:Single checks|long:Long tests|measure:Single measurements|release:Releases

# $(call list_targets,GROUPS) prints the targets of these groups.
list_targets = awk -F':.*\#\# ' -v groups='$1' ' \
  /^[a-z0-9-]+:.*\#\# / { \
    group = substr($$2, 2, index($$2, "]") - 2); sub(/^[^ ]+ /, "", $$2); \
    lines[group] = lines[group] sprintf("  make %-14s %s\n", $$1, $$2) } \
  END { \
    count = split(groups, words, /[:|]/); \
    for (i = 1; i < count; i += 2) printf "%s%s:\n%s", (i > 1 ? "\n" : ""), words[i+1], lines[words[i]] }' $(MAKEFILE_LIST)

.PHONY: help
help:
	@$(call list_targets,$(FIRST_GROUPS))

.PHONY: run
run: build ## [start] Show three nodes on simulated engines, until Ctrl-C.
	bin/kvca demo $(ARGS)

.PHONY: build
build: ## [start] Build bin/kvca, one static binary.
	$(GO) build -ldflags "-s -w -X main.version=$(VERSION) -X main.commit=$(COMMIT) -X main.epoch=$(EPOCH)" -o bin/kvca ./cmd/kvca

# make install writes the binary, its manual page and its completions below $(DESTDIR)$(PREFIX). A packager stages the files by DESTDIR.
PREFIX ?= /usr/local
INSTALLED_BINARY := bin/kvca
INSTALLED_MANUAL := share/man/man1/kvca.1
INSTALLED_BASH := share/bash-completion/completions/kvca
INSTALLED_ZSH := share/zsh/site-functions/_kvca
INSTALLED_FISH := share/fish/vendor_completions.d/kvca.fish
INSTALLED := $(INSTALLED_BINARY) $(INSTALLED_MANUAL) $(INSTALLED_BASH) $(INSTALLED_ZSH) $(INSTALLED_FISH)
# Messages and alerts name these pages.
INSTALLED_PAGES := share/doc/kvca/docs

# $(call install_output,FILE,ARGUMENTS) installs what kvca prints.
install_output = bin/kvca $2 > "$(DESTDIR)$(PREFIX)/$1" && chmod 644 "$(DESTDIR)$(PREFIX)/$1"

# After make build, sudo make install needs no Go.
bin/kvca:
	$(MAKE) build

.PHONY: install
install: $(if $(shell command -v $(GO)),build,bin/kvca) ## [install] Install kvca under PREFIX=/usr/local.
	umask 022; mkdir -p $(foreach folder,$(dir $(INSTALLED)) $(INSTALLED_PAGES),"$(DESTDIR)$(PREFIX)/$(folder)")
	install -m 755 bin/kvca "$(DESTDIR)$(PREFIX)/$(INSTALLED_BINARY)"
	cp -R docs/. "$(DESTDIR)$(PREFIX)/$(INSTALLED_PAGES)"
	chmod -R u=rwX,go=rX "$(DESTDIR)$(PREFIX)/$(INSTALLED_PAGES)"
	$(call install_output,$(INSTALLED_MANUAL),man)
	$(call install_output,$(INSTALLED_BASH),completion bash)
	$(call install_output,$(INSTALLED_ZSH),completion zsh)
	$(call install_output,$(INSTALLED_FISH),completion fish)

.PHONY: uninstall
uninstall: ## [release] Remove the files of make install, with the same PREFIX and DESTDIR.
	rm -f $(foreach file,$(INSTALLED),"$(DESTDIR)$(PREFIX)/$(file)")
	rm -rf "$(DESTDIR)$(PREFIX)/$(INSTALLED_PAGES)"

# Tests draw the same cases in each run, and store no failure for the next. make slow and make properties draw new ones.
export RAPID_SEED ?= 1
export RAPID_NOFAILFILE ?= true
slow properties: export RAPID_SEED := 0

# CI replaces this by a command that also fails when a test skips.
GOTEST ?= $(GO) test

# Go runs one compiler or test binary for each core, and a test that waits leaves its core idle.
# A small machine therefore runs four.
TEST_FLAGS ?= $(if $(filter 2 3,$(shell getconf _NPROCESSORS_ONLN)),-p 4)

# The compiler, the linker and the tests collect less garbage with a higher GOGC.
build test studies race race-short sdk-check deploy-check combinations interfaces: export GOGC ?= 400

# The compiler needs half the time with these flags. They are for code that runs little or never.
UNOPTIMIZED := -N -l -dwarf=false -c=1
# Only the checks import these modules.
LARGE_MODULES := github.com/anthropics github.com/openai helm.sh k8s.io sigs.k8s.io
sdk-check deploy-check: GOFLAGS += $(foreach m,$(LARGE_MODULES),'-gcflags=$m/...=$(UNOPTIMIZED)')

# make lint has all of go test's own checks, which would analyze each dependency once more.
# Two tests build kvca. Building it first keeps them from compiling the same packages beside go test.
.PHONY: test
test: ## [start] Run the Go tests; needs only Go.
	$(GO) build -ldflags '-s -w' -o /dev/null ./cmd/kvca
	$(GOTEST) $(TEST_FLAGS) -vet=off -timeout 20m -skip '^TestStudy' ./...

.PHONY: targets
targets: ## [start] List the other targets.
	@$(call list_targets,$(OTHER_GROUPS))

.PHONY: studies
studies: ## [long] Run the tests that judge many seeds or long simulations.
	KVCATEST_STUDIES=1 $(GOTEST) -vet=off -timeout 20m -run '^TestStudy' \
	  $$(grep -rl --include '*_test.go' '^func TestStudy' ./bench ./cluster ./cmd ./internal ./proxy ./router ./state | xargs -n 1 dirname | sort -u)

# The platforms of deploy/release/main.go.
PLATFORMS := linux/amd64 linux/arm64 darwin/arm64

# One command after the other, since the tests in real time need idle cores.
.PHONY: slow
slow: ## [sets] Check a release, or a change to routing or admission.
	$(MAKE) regressions
	$(MAKE) replay
	$(MAKE) revocation
	$(MAKE) studies
	$(MAKE) race
	$(MAKE) deploy-check
	$(MAKE) sdk-check
	$(MAKE) combinations FROM=$(FIXED_FROM) ARGS='-seeds 180'
	$(MAKE) soak-short
	$(MAKE) soak-short ARGS='-joined -max-active 4 -rate 200 -time 2m'
	$(MAKE) mixed
	for p in $(filter-out $(shell $(GO) env GOOS)/$(shell $(GO) env GOARCH),$(PLATFORMS)); do \
	  GOOS=$${p%/*} GOARCH=$${p#*/} $(GO) build -gcflags 'all=$(UNOPTIMIZED)' -ldflags -w -o /dev/null ./cmd/kvca || exit 1; done

.PHONY: measure
measure: ## [sets] Measure speed, and print the goals; takes hours.
	for target in bench bench-cluster admission scale sim; do $(MAKE) $$target || exit 1; done

# Simulations and readers of recordings run one goroutine at a time, and bench/lab/run measures other processes. The race detector
# would only make them slow. A plan runs several simulations side by side, which one of its tests covers.
UNRACED := kvca/bench/(lab/run|sim|sim/(rival|trace|plan|recording))|kvca/cmd/kvca/test/(admissiontest|scaletest)
# The detector needs each package compiled and linked again, so CI takes those whose goroutines share the most.
RACED_IN_CI := ./cluster ./cluster/fleetsync ./cluster/kvsync ./cluster/limits ./cluster/link ./cluster/member \
  ./proxy ./proxy/backend ./proxy/backend/upstream ./proxy/tenant ./router ./router/queue ./router/queue/admission \
  ./router/queue/waitlist ./state/blockmap ./state/ledger
RACE_TEST = CGO_ENABLED=1 $(GOTEST) -vet=off -race -timeout 20m -skip '^TestStudy'

# By default each of about 90 test binaries sleeps for a second before it exits.
race race-short: export GORACE ?= atexit_sleep_ms=100

.PHONY: race
race: ## [long] Run all Go tests under the race detector; needs a C compiler.
	$(RACE_TEST) $$($(GO) list ./... | grep -vxE '$(UNRACED)')
	$(RACE_TEST) -run '^TestAPlanComparesWithOtherRouters' ./bench/sim/plan

.PHONY: race-short
race-short: ## [checks] Run the quick tests of the request path, the queues and the cluster under the race detector.
	$(RACE_TEST) -short $(RACED_IN_CI)

SDK_TESTS := cmd/kvca/test/clients

.PHONY: sdk-check
sdk-check: $(TOOLS)/staticcheck ## [checks] Test a node with the Go SDKs of OpenAI and Anthropic.
	cd $(SDK_TESTS) && $(GOTEST) -vet=off . && $(GO) vet ./... && $(TOOLS)/staticcheck .

# sdk-check and deploy-check analyze their own modules, whose dependencies take minutes to compile.
.PHONY: lint
lint: $(TOOLS)/gofumpt $(TOOLS)/staticcheck ## [daily] Run all linters; those after Go's need Python and npm.
	@out=$$($(TOOLS)/gofumpt -l cmd internal state router cluster proxy bench deploy) || exit 1; \
	if [ -n "$$out" ]; then echo "not formatted (run gofumpt -w):"; echo "$$out"; exit 1; fi
	for module in . deploy/release; do $(GO) -C $$module vet ./... || exit 1; done
	$(TOOLS)/staticcheck ./...
	.ci/lint

.PHONY: docs
docs: ## [daily] Regenerate the manual's tables, and check its links.
	$(GO) test ./proxy/status/finding ./cmd/kvca -run '^TestManual' -update

# It is no part of CI: its result changes with its database, which it downloads.
.PHONY: vulncheck
vulncheck: $(TOOLS)/govulncheck ## [checks] Look for known vulnerabilities in the Go modules; VULNDB=URL names another database.
	for module in . deploy/release deploy/check; do \
	  $(TOOLS)/govulncheck -C $$module $(if $(VULNDB),-db $(VULNDB)) ./... || exit 1; done

$(TOOLS)/govulncheck:
	GOBIN=$(TOOLS) $(GO) install $(GOVULNCHECK)

# The tools are built by whatever Go builds the project, at fixed versions.
$(TOOLS)/staticcheck:
	GOBIN=$(TOOLS) $(GO) install $(STATICCHECK)

$(TOOLS)/gofumpt:
	GOBIN=$(TOOLS) $(GO) install $(GOFUMPT)

RESULTS := bench/lab/results

# The KV index's benchmarks are slow to set up: go test -run '^$' -bench . ./state/kvindex runs them.
.PHONY: bench
bench: build ## [measure] Benchmark the core, and the gateway's CPU beside a bare Go reverse proxy.
	bin/kvca --version > $(RESULTS)/go.txt
	set -o pipefail; $(GO) test -run '^$$' -bench . -benchtime 200ms -benchmem $$($(GO) list ./state/... ./router/... | grep -v /kvindex) | tee -a $(RESULTS)/go.txt
	$(GO) run ./bench/lab/run routing -out routing.txt
	$(GO) run ./bench/lab/run cpu -slice 1200ms -gateways plain,kvca -out cpu.txt
	$(GO) run ./bench/lab/run affinity -nodes 1 -backends 4 -policies cost,two-phase,round-robin -out affinity.txt
	$(GO) run ./bench/lab/run memory -out memory.txt
	$(GO) run ./bench/lab/run fleet -out fleet.txt
	$(GO) run ./bench/lab/run leavers -out leavers.txt

.PHONY: bench-cluster
bench-cluster: build ## [measure] Measure a cluster's CPU, traffic, affinity, rate limits, and recovery from faults and restarts.
	$(GO) run ./bench/lab/run cpu -nodes 3,8,16 -out cluster-cpu.txt
	$(GO) run ./bench/lab/run traffic -out cluster-traffic.txt
	$(GO) run ./bench/lab/run ready -out cluster-ready.txt
	$(GO) run ./bench/lab/run drills -out cluster-drills.txt
	$(GO) run ./bench/lab/run affinity -nodes 1,3,8 -out cluster-affinity.txt
	$(GO) run ./bench/lab/run idle -out cluster-idle.txt
	$(GO) run ./bench/lab/run rolling -out rolling.txt
	$(GO) run ./bench/lab/run limits -out limits.txt
	$(GO) run ./bench/lab/run saturate -out saturate.txt

# A folder with other recorded traces than those in bench/sim/trace/testdata.
TRACES ?=

.PHONY: sim
sim: build ## [measure] Play traces in virtual time against other routers' rules; takes about 50 minutes.
	$(GO) run ./bench/lab/run study -out $(RESULTS)/sim $(if $(TRACES),-traces $(TRACES))
	$(GO) run ./bench/lab/run world -out world.txt

.PHONY: heuristics
heuristics: ## [measure] Leave out each heuristic that has a switch, and write what is lost.
	$(GO) run -tags study ./bench/lab/run heuristics -out $(RESULTS)/heuristics
	$(GO) test -tags study -vet=off -count=1 -timeout 0 -v -run '^TestLossWithoutEachHeuristic$$' ./cmd/kvca/test/admissiontest -out "$(abspath $(RESULTS))/heuristics"

.PHONY: gpu-fleet
gpu-fleet: ## [measure] Replay nine published runs on 48 B200 in the simulator, and compare the figures; takes half a minute.
	$(GO) run ./bench/lab/run gpu-fleet -out gpu-fleet.txt

.PHONY: bench-features
bench-features: build ## [measure] Time each feature through each interface beside the plain chat; ARGS='-rows ^split -seed 2' selects.
	.ci/testdata >/dev/null
	$(GO) run ./bench/lab/run features $(or $(ARGS),-out features.txt)

.PHONY: bench-peers
bench-peers: build ## [measure] Install other routers, and compare their CPU per request with KVCA's.
	$(GO) run ./bench/lab/run peers-install
	$(GO) run ./bench/lab/run cpu -slice 1200ms -gateways all -out cpu-peers.txt

# The order of faults, whom they meet, and the model's kind of attention; the report names it.
SEED ?= 1

.PHONY: soak
soak: build ## [long] Two million distinct prompts, a network partition, and an hour of fault injection.
	$(GO) run ./bench/lab/run memory -count 2000000 -bytes 3072 -out soak.txt
	$(GO) run ./bench/lab/run partition -out cluster-partition.txt
	$(GO) run ./bench/lab/run endure -time 1h -pause 3s -seed $(SEED) -out endure.txt

.PHONY: soak-short
soak-short: build ## [checks] Ninety seconds of fault injection in a busy cluster; SEED=N for another order.
	$(GO) run ./bench/lab/run endure -time 90s -seed $(SEED) $(ARGS)

# The last release. Its names must stay, and its nodes must run beside this version's.
EARLIER ?= 21d869f9
# make regressions builds today's tests into this commit, so it must have today's folders.
BASELINE ?= 21d869f9
# $(call tree_of,NAME) is a folder with that source and its program. It is named for the commit, so that a branch that moves gets a new one.
tree_of = $(TOOLS)/releases/$(shell git rev-parse -q --short=8 $1 2>/dev/null || echo $1)
EARLIER_TREE := $(call tree_of,$(EARLIER))
BASELINE_TREE := $(call tree_of,$(BASELINE))
NODES ?= 8

$(TOOLS)/releases/%/kvca:
	@git cat-file -e '$*^{commit}' || { echo "want the commit $* of an earlier release: run git fetch --unshallow"; exit 1; }
	rm -rf $(@D); mkdir -p $(@D)
	set -o pipefail; git archive $* | tar -x -C $(@D)
	$(GO) -C $(@D) build -ldflags "-s -w -X main.version=$*" -o kvca ./cmd/kvca

.PHONY: interfaces
interfaces: build $(EARLIER_TREE)/kvca ## [checks] Compare flags, routes and metrics with the last release.
	$(GO) run ./bench/lab/compat -release $(EARLIER_TREE)/kvca -release-tree $(EARLIER_TREE)

.PHONY: replay
replay: build $(EARLIER_TREE)/kvca ## [daily] Compare ordinary traffic with the last release; ARGS=-help shows the options.
	$(GO) run ./bench/lab/replay -release $(EARLIER_TREE)/kvca -commit $(notdir $(EARLIER_TREE)) $(ARGS)

.PHONY: mixed
mixed: interfaces ## [long] Run clusters with nodes of the last release, and upgrade from it and back under load.
	$(GO) run ./bench/lab/run mixed -nodes $(NODES) -earlier $(EARLIER_TREE)/kvca
	unshare -rn sh -c 'ip link set lo up && PYTHONPATH=bench/lab:bench/lab/versus exec python3 -B bench/lab/e2e/upgrade.py $(EARLIER_TREE)/kvca bin/kvca'

.PHONY: revocation
revocation: build ## [long] Create and revoke keys on three real nodes, and kill them all.
	unshare -rn sh -c 'ip link set lo up && PYTHONPATH=bench/lab:bench/lab/versus exec python3 -B bench/lab/e2e/revocation.py bin/kvca'

# Checks play the same seeds each time, unless FROM names others.
FIXED_FROM = $(or $(filter-out 0,$(FROM)),1)
REGRESSION_TEST = $(GO) test -vet=off -count=1 -timeout 0 -v -run '^TestRegression.*$(RUN)'

.PHONY: regressions
regressions: build $(BASELINE_TREE)/kvca ## [long] Compare routing and admission with the commit BASELINE. RUN=Routing or Admission selects a part.
	$(REGRESSION_TEST) ./cmd/kvca/test/routingtest -seed $(FIXED_FROM) -release $(BASELINE_TREE)/kvca -kvca "$(CURDIR)/bin/kvca"
	$(REGRESSION_TEST) ./cmd/kvca/test/admissiontest -seed $(FIXED_FROM) -release $(BASELINE_TREE) -workers $$(getconf _NPROCESSORS_ONLN)

.PHONY: surroundings
surroundings: build ## [long] Three nodes behind HAProxy and nginx, with failing name servers, and with proxies before engines; takes 20 minutes, needs root.
	$(GO) build -o bin/bench ./bench/lab/run
	python3 bench/lab/surroundings/check.py balancers
	python3 bench/lab/surroundings/check.py restarts 180
	python3 bench/lab/surroundings/check.py names
	python3 bench/lab/surroundings/check.py nginx
	bash bench/lab/versus/install.sh "$(VERSUS_TOOLS)" envoy
	ENVOY="$(VERSUS_TOOLS)/envoy/bin/envoy" python3 bench/lab/surroundings/check.py envoy

.PHONY: kube
kube: build $(EARLIER_TREE)/kvca ## [long] The chart against a real Kubernetes control plane, under load; takes ten minutes, needs root. RUN=REGEXP selects tests.
	GO="$(GO)" EARLIER_TREE="$(EARLIER_TREE)" bash deploy/check/lab/run.sh -test.run '$(RUN)'

CASES ?= 5000

.PHONY: properties
properties: ## [long] Run each property test on CASES random cases, where make test runs 100.
	RAPID_CHECKS=$(CASES) $(GO) test -count=1 -timeout 30m \
	  $$($(GO) list -f '{{.ImportPath}} {{.TestImports}} {{.XTestImports}}' ./... | awk '/pgregory.net\/rapid/{print $$1}')

TIME ?= 2m
# The first seed. With 0, make combinations and make admission choose a random one.
FROM ?= 0

.PHONY: combinations
combinations: ## [long] Test whole gateways with random features, traffic and faults, for TIME=2m.
	$(GO) test -vet=off -count=1 -timeout 0 -v -run '^TestCombinations' ./cmd/kvca/test/combinations -time $(TIME) -seed $(FROM) -workers $$(getconf _NPROCESSORS_ONLN) $(ARGS)

SEEDS ?= 100

.PHONY: admission
admission: ## [measure] Measure --max-active auto on SEEDS=100 random fleets and workloads.
	@echo "kvca $(VERSION)"
	$(GO) test -vet=off -count=1 -timeout 0 -v -run '^TestAutoKeepsItsBounds$$' ./cmd/kvca/test/admissiontest -seed $(FROM) -seeds $(SEEDS) -workers $$(getconf _NPROCESSORS_ONLN) $(ARGS)

.PHONY: scale
scale: build ## [measure] Measure 1,000 engines and 64 nodes; takes an hour and 10 GB. RUN=Queue, Nodes, Regions or Real selects a part.
	@echo "kvca $(VERSION)"
	$(GO) test -vet=off -count=1 -timeout 0 -v -run '^TestScale.*$(RUN)' ./cmd/kvca/test/scaletest -large -kvca "$(CURDIR)/bin/kvca" $(ARGS)

FUZZTIME ?= 60s

.PHONY: fuzz
fuzz: ## [long] Fuzz the decoders, each for FUZZTIME.
	for p in $$($(GO) list -f '{{.Dir}}' ./...); do \
	  for t in $$(grep -shoE '^func Fuzz[A-Za-z0-9_]+' $$p/*_test.go | cut -d' ' -f2); do \
	    $(GO) test -run '^$$' -fuzz "^$$t$$" -fuzztime $(FUZZTIME) $$p || exit 1; done; done

.PHONY: e2e
e2e: ## [long] Test with real clients, engines, routers and Envoy, where they can be installed.
	OUT=$(RESULTS)/e2e.txt bash bench/lab/e2e/run.sh

RECORDINGS := $(CURDIR)/bench/lab/e2e/.work/recordings

.PHONY: cache-fidelity
cache-fidelity: ## [long] Compare the simulated cache's hits with real vLLM's; takes three minutes. ARGS='--seeds 7 8' plays others.
	rm -rf "$(RECORDINGS)"
	bash bench/lab/e2e/run.sh record-cache "$(RECORDINGS)" $(ARGS)
	$(GO) test -vet=off -count=1 -v -run '^Test(CacheHits|MetricsTellTheSizes)AsRecordedOfVLLM$$' ./bench/sim/engine -recordings "$(RECORDINGS)"

VERSUS_TOOLS ?= $(TOOLS)/versus

.PHONY: versus
versus: $(if $(filter-out list,$(RUN)),build) ## [sets] Compare with other routers on real engines; lists the choices for RUN=NAME.
	@bash bench/lab/versus/run.sh "$(VERSUS_TOOLS)" "$(or $(RUN),list)" $(ARGS)

# What is given to others.
CYCLONEDX := github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0
RELEASE ?= bin/release

.PHONY: release
release: $(TOOLS)/cyclonedx-gomod ## [release] Make archives, Debian packages, bills of materials and checksums in bin/release.
	$(RUN_RELEASE) -tools "$(TOOLS)"

.PHONY: deb
deb: ## [install] Make a Debian package in bin/release.
	$(RUN_RELEASE) -deb

# A package must not carry the number of another release than its source's.
CHECK_VERSION = $(if $(filter $(LATEST_RELEASE) $(LATEST_RELEASE)+% $(LATEST_RELEASE)-%,$(VERSION)),,$(error VERSION=$(VERSION): this source is \
  $(LATEST_RELEASE). To make a new release, first commit its number as latestRelease in cmd/kvca/version.go))
RUN_RELEASE = $(CHECK_VERSION)$(GO) -C deploy/release run . -root "$(CURDIR)" -out "$(abspath $(RELEASE))" -version "$(VERSION)" -commit "$(COMMIT)" -epoch "$(EPOCH)"

$(TOOLS)/cyclonedx-gomod:
	GOBIN=$(TOOLS) $(GO) install $(CYCLONEDX)

.PHONY: release-check
release-check: $(TOOLS)/cyclonedx-gomod ## [release] Check that the last commit's release is reproducible.
	GO="$(GO)" TOOLS="$(TOOLS)" VERSION="$(VERSION)" bash deploy/release/twice.sh

.PHONY: deploy-check
deploy-check: ## [checks] Validate the manifests, the chart, the Compose file and the systemd unit.
	cd deploy/release && $(GOTEST) -vet=off .
	cd deploy/check && $(GOTEST) -vet=off -count=1 . # it reads files that the cache does not look at
	$(GO) -C deploy/check vet ./...

.PHONY: deploy-update
deploy-update: ## [release] Copy the alerting rules into the manifests and the chart, and the settings' names into its schema.
	cd deploy/check && $(GO) test -run 'TestCopiesOfTheRulesAreCurrent|TestSchemaHasTheNamesOfAllSettings' . -update

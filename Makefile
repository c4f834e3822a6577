# The recipes of this repository; `.ci/run` calls only these. Needs a Rust toolchain, a C compiler and make;
# Terraform (or OpenTofu), Go, Node.js and cargo-deny are used where they are installed and skipped with a line where not.
SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-builtin-rules

CARGO ?= cargo
TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)
SCRIPTS := tests-integration/scripts
# With an example among the targets, cargo selects the same features as for the tests, so both share every dependency build.
BINARIES := build --workspace --bins --example echo
# Beside `-p`, this keeps the features that the dependencies have in a build of the workspace.
SAME_FEATURES := -p causeway-test-features
TERRAFORM ?= $(shell command -v terraform || command -v tofu)
# Those that need a provider are tested by `make cloud-test`.
TERRAFORM_MODULES := $(patsubst %/versions.tf,%,$(shell grep -L required_providers $(sort $(wildcard terraform/modules/*/versions.tf terraform/modules/region/*/versions.tf))))

# Terraform asks nothing, calls nobody and reads no personal configuration.
terraform_env = CAUSEWAY_CLI=$(or $(CAUSEWAY_CLI),$(abspath $(TARGET_DIR))/debug/causeway) CHECKPOINT_DISABLE=1 TF_IN_AUTOMATION=1 TF_CLI_CONFIG_FILE=/dev/null

.PHONY: help
help: ## Lists the recipes
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: demo
demo: ## Brings up three regions of two nodes, sends packets across them, cuts a link, kills a node; Ctrl-C stops it
	$(CARGO) $(BINARIES)
	exec "$(TARGET_DIR)/debug/causeway" demo

.PHONY: test
test: ## Runs the main suite, with fleets of real processes (ONLY=failover:: selects tests; IN=control or IN=it builds only those; both include slow ones)
	@CAUSEWAY_IN='$(IN)' CAUSEWAY_SUITE=$(if $(ONLY)$(IN),both,main) $(SCRIPTS)/test $(if $(ONLY),'test(/$(ONLY)/)')

.PHONY: slow-test
slow-test: ## Runs the rest: scenarios that wait on real timers or need heavy fixtures, the simulation, doc tests (ONLY and IN as above)
	@CAUSEWAY_IN='$(IN)' CAUSEWAY_SUITE=slow CAUSEWAY_RESULTS=$(TARGET_DIR)/slow $(SCRIPTS)/test $(if $(ONLY),'test(/$(ONLY)/)')

.PHONY: minimal-test
minimal-test: ## Runs `make test` as an ordinary user who has only the tools that the README names (ONLY and IN as above; needs root)
	@$(SCRIPTS)/minimal 'ONLY=$(ONLY)' 'IN=$(IN)'

.PHONY: gate
gate: fmt-check clippy ## Checks a small change: formatting, clippy, and the tests of what has changed (SINCE=commit)
	@$(SCRIPTS)/gate $(SINCE)

FLEET_TESTS := package(causeway-tests-integration) & kind(test) - test(/^boundaries::/) | package(causeway-control) & test(/^fleet::tests::/)

.PHONY: quick
quick: ## Runs the tests that need no fleet and no peer program
	@CAUSEWAY_SUITE=main CAUSEWAY_FIXTURES=none $(SCRIPTS)/test 'not ($(FLEET_TESTS) | test(/^(stock_derper|acme)::|yaml_parser_of_headscale/))'

.PHONY: fixtures
fixtures: ## Builds the peer programs that tests run: derper, Pebble, Go clients, upstream tx3, Terraform providers
	@$(SCRIPTS)/fixtures

.PHONY: check
check: fmt-check clippy doc deny script-check go-check python-check web-check terraform-check ## Formatting, lints, documentation, licences, the console, Terraform; changes no source

.PHONY: fmt-check
fmt-check:
	$(CARGO) fmt --all -- --check

# These two have their own target directory, so that they do not block a build.
.PHONY: clippy
clippy:
	$(CARGO) clippy --target-dir $(TARGET_DIR)/check --workspace --all-targets -- -D warnings

.PHONY: doc
doc:
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc -q --target-dir $(TARGET_DIR)/check --workspace --no-deps

.PHONY: deny
deny:
	@if command -v cargo-deny >/dev/null; then $(CARGO) deny --log-level error check bans licenses sources; else echo "skipped: cargo-deny is not installed"; fi

.PHONY: script-check
script-check:
	@$(CC) -fsyntax-only -Wall -Wextra -Werror tests-integration/{bench/scale/slow_clock,runner/cpu_time}.c
	if command -v actionlint >/dev/null; then actionlint; else echo "skipped: actionlint is not installed"; fi
	if ! command -v shellcheck >/dev/null; then echo "skipped: shellcheck is not installed"; exit 0; fi
	shellcheck --external-sources .ci/{packages,run,skips} $(SCRIPTS)/* tests-integration/runner/rustc tests-integration/interop/{*/build,grpc-python/check} ops/package/{cli,compile,dist,image,push,rootfs,tests/{docker*,emulated,image,journey*,machines}} ops/helm/tests/* ops/systemd/{tune,writable-paths} ops/web/{install,tests/run}
	shellcheck --shell=sh ops/src/install/{machine/first-boot,apply/host/authorize}.sh
	if command -v helm >/dev/null; then helm lint --quiet --strict ops/helm/causeway --set image.repository=causeway,domain=example.com,meshKey.secretName=key,policy.secretName=policy; else echo "skipped: helm is not installed"; fi

.PHONY: go-check
go-check:
	@if ! command -v go >/dev/null; then echo "skipped: go is not installed"; exit 0; fi
	. $(SCRIPTS)/go-env
	cd tests-integration/interop/derp-go
	unformatted=$$(go run cmd/gofmt -l chaos ../grpc-go)
	[ -z "$$unformatted" ] || { echo "run gofmt -w in $$PWD on: $$unformatted" >&2; exit 1; }
	go vet ./chaos

.PHONY: python-check
python-check:
	@tests-integration/interop/grpc-python/check

.PHONY: web-check
web-check: ## Lints and type-checks the console, and compares its vendored libraries with the lock file; needs Node.js 20
	@if ! command -v npm >/dev/null; then echo "skipped: npm is not installed"; exit 0; fi
	ops/web/install
	npm --prefix ops/web run --silent check

.PHONY: advisories
advisories: ## Looks for known vulnerabilities of dependencies; fetches the advisory database
	$(CARGO) deny check advisories

.PHONY: fix
fix: ## Formats Rust, the console and Terraform, applies clippy's fixes, regenerates the generated files
	$(CARGO) clippy --target-dir $(TARGET_DIR)/check --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	CAUSEWAY_WRITE_EXAMPLE=1 $(CARGO) test -q -p causeway-node $(SAME_FEATURES) --lib -- the_example_file_says
	CAUSEWAY_WRITE_EXAMPLE=1 $(CARGO) test -q -p causeway-ops $(SAME_FEATURES) --lib -- the_reference_is_current
	if command -v npm >/dev/null; then ops/web/install && npm --prefix ops/web run --silent fix; fi
	terraform/tests/readme-tables --write terraform
	if [ -n "$(TERRAFORM)" ]; then $(terraform_env) $(TERRAFORM) fmt -recursive terraform; fi

.PHONY: sim
sim: ## Replays one run of the control plane's simulation (SEED=n), or tries a range of seeds (SEEDS="1 500")
	@$(SCRIPTS)/sim $(or $(SEED),$(SEEDS))

.PHONY: sim-test
sim-test: ## Replays the simulation's schedules for rare faults; `make slow-test` has the common ones
	@$(SCRIPTS)/test 'test(rare_schedules_)' --run-ignored only

.PHONY: chaos
chaos: ## Runs the black-box test: faults and commands on real fleets (SEED=1 ROUNDS=30, MINUTES=20 or CASES=known|soak|plateau; needs root)
	@[ -n "$(CAUSEWAY_BIN_DIR)" ] || $(CARGO) $(BINARIES)
	chaos=$$($(SCRIPTS)/fixtures chaos)/chaos
	[ ! -e "$$chaos.skip" ] || { cat "$$chaos.skip" >&2; exit 2; }
	"$$chaos" -bin "$(or $(CAUSEWAY_BIN_DIR),$(TARGET_DIR)/debug)" -out "$(TARGET_DIR)/chaos" \
		$(SEED:%=-seed %) $(ROUNDS:%=-rounds %) $(MINUTES:%=-minutes %) $(KEYS:%=-keys %) $(JOBS:%=-jobs %) $(ALERTS:%=-alerts %) $(DYNAMIC:%=-dynamic %) $(CASES)

.PHONY: failover
failover: ## Compares Causeway with derpers under faults, with debug programs and real clients (ARGS="--seeds 1-20", see docs/testing.md; needs root)
	$(CARGO) $(BINARIES) --example causeway-bench
	CAUSEWAY_BIN_DIR=$(or $(CAUSEWAY_BIN_DIR),$(TARGET_DIR)/debug) $(TARGET_DIR)/debug/examples/causeway-bench failover $(or $(ARGS),--seeds 1-20)

.PHONY: docker-bench
docker-bench: ## Measures failover in the shipped Compose stack, with debug programs and real clients (ROUNDS=3; needs root and `.ci/packages all`)
	@[ -n "$(CAUSEWAY_BIN_DIR)" ] || $(CARGO) $(BINARIES)
	ops/package/tests/docker-bench $(or $(CAUSEWAY_BIN_DIR),$(TARGET_DIR)/debug) $(ROUNDS)

.PHONY: model
model: ## Replays one seed of the presence and router models (SEED=n)
	@[ -n "$(SEED)" ] || { echo "usage: make model SEED=n" >&2; exit 2; }
	SEED=$(SEED) $(CARGO) test --workspace --test sim_presence -- --nocapture
	SEED=$(SEED) $(CARGO) test --workspace --test router_model -- --nocapture

.PHONY: fuzz
fuzz: ## Fuzzes every decoder for a minute, or as given (SECONDS=600 TARGET=link_frames); needs a C++ compiler
	proto/fuzz/run $(or $(SECONDS),60) $(TARGET)

.PHONY: fuzz-smoke
fuzz-smoke: ## Fuzzes every decoder for a second from a fixed seed, as CI does
	SEED=1 proto/fuzz/run $(or $(SECONDS),1)

.PHONY: bench
bench: $(if $(CAUSEWAY_BIN_DIR),,static) ## Measures the static programs, beside derper if Go is installed (ARGS="forward", see docs/benchmarks.md)
	$(CARGO) build --release -p causeway-tests-integration --example causeway-bench
	derper=
	[ -x "$(CAUSEWAY_PEER_DIR)/derper" ] || derper=$$($(SCRIPTS)/fixtures derper)/derper
	[ -x "$$derper" ] || derper=
	CAUSEWAY_BIN_DIR=$(or $(CAUSEWAY_BIN_DIR),$(STATIC_DIR)) $(TARGET_DIR)/release/examples/causeway-bench $${derper:+--derper "$$derper"} $(ARGS)

.PHONY: bench-slowed
bench-slowed: ## Measures a case of `scale` that needs more cores than there are, on slowed clocks (CASE="64 nodes", see docs/scale.md)
	$(CARGO) build --release -p causeway-tests-integration -p causeway-node -p causeway-ops --bins --example causeway-bench
	dir=$(abspath $(TARGET_DIR))/release
	$(CC) -O2 -Wall -Wextra -shared -fPIC -o "$$dir/slow_clock.so" tests-integration/bench/scale/slow_clock.c
	LD_PRELOAD=$$dir/slow_clock.so CAUSEWAY_BIN_DIR=$$dir "$$dir/examples/causeway-bench" scale --case "$(or $(CASE),64 nodes)"

.PHONY: soak
soak: ## Repeats the fleet tests in their long versions until one fails (ROUNDS=10 ARGS="failover")
	@for round in $$(seq $(or $(ROUNDS),10)); do
		echo "round $$round"
		CAUSEWAY_LONG_TESTS=1 $(SCRIPTS)/test 'binary_id(causeway-tests-integration::it)' $(ARGS)
	done

# The last release. Its fleets upgrade to ours node by node, and programs written against its libraries still compile.
RELEASED := 51a1fa80

.PHONY: upgrade-test
upgrade-test: ## Builds the last release from git's history and upgrades fleets of it under traffic
	@programs=$$($(SCRIPTS)/released programs $(RELEASED))
	tests='upgrade|terraform::upgrade|tunnel::releases'
	CAUSEWAY_IN=it CAUSEWAY_RELEASED_BIN_DIR=$$programs $(SCRIPTS)/test "test(/^($$tests)::/)" --run-ignored only

.PHONY: api-check
api-check: ## Checks the Rust API of the four libraries against the last release with cargo-semver-checks
	@$(SCRIPTS)/api-check $(RELEASED)

STAGES := api minimal install fleet opentofu upgrade managed-link sim cargo-install black-box failover arm64 windows dist soak

.PHONY: release-check
release-check: ## Builds the artifacts and runs each; a rerun repeats the stages that failed or whose inputs changed (STAGES="arm64 soak"; needs root)
	@RELEASE_DIR=$(abspath $(TARGET_DIR))/release-check/$$(git rev-parse HEAD)
	export RELEASE_DIR LAST_RELEASE=$(RELEASED)
	$(SCRIPTS)/stages $(TARGET_DIR)/release-check $(SCRIPTS)/release-stage amd64 $(filter-out amd64,$(STAGES))

PACKAGE_TARGET ?= $(shell uname -m)-unknown-linux-musl
PROFILE := dist
STATIC_DIR := $(TARGET_DIR)/$(PACKAGE_TARGET)/$(PROFILE)

.PHONY: static
static: ## Builds the static programs that we ship; needs musl-gcc (musl-tools)
	ops/package/compile $(PACKAGE_TARGET) $(PROFILE) -p causeway-node -p causeway-ops

.PHONY: package
package: static ## Builds the Debian package and the static archive in target/package; needs Debian's tools (PROFILE=quick compiles faster)
	rm -rf $(TARGET_DIR)/package
	ops/package/build $(STATIC_DIR) $(TARGET_DIR)/package

.PHONY: dist
dist: ## Builds every artifact of a release in target/artifacts; needs `.ci/packages dist` (PLATFORMS="amd64 arm64 windows")
	PROFILE=$(PROFILE) ops/package/dist $(TARGET_DIR)/artifacts $(or $(PLATFORMS),amd64 arm64 windows)

.PHONY: reproducible
reproducible: ## Builds the packages twice, in two clones, and compares them
	ops/package/tests/reproducible

ENGINE ?= $(shell command -v docker || command -v podman || command -v buildah)

.PHONY: image
image: static ## Builds the container image `causeway` with buildah, and loads it into docker, or else podman; needs setcap (BASE=image)
	@archive=$(TARGET_DIR)/image.tar
	ops/package/image $(STATIC_DIR) $(if $(filter aarch64-%,$(PACKAGE_TARGET)),arm64,amd64) "$$archive"
	$(ENGINE) $(if $(filter %buildah,$(ENGINE)),pull docker-archive:,load --input=)"$$archive"

.PHONY: package-test
package-test: ## Packs the programs that `make test` has built, and checks the result
	@[ -x $(TARGET_DIR)/debug/causewayd ] || $(CARGO) $(BINARIES)
	ops/package/tests/contents $(TARGET_DIR)/debug

.PHONY: fleet-test
fleet-test: ## Runs the long Terraform and package tests, on machines that boot (needs root)
	@$(SCRIPTS)/test 'test(fleet_test_)' --run-ignored only

.PHONY: install-test
install-test: ## Runs the README's commands and the Compose files with Headscale and tailscaled, and the Helm chart (needs root and `.ci/packages all`)
	@$(SCRIPTS)/fixtures headscale tailscaled tailscale >/dev/null
	$(SCRIPTS)/test 'test(install_test_)' --run-ignored only

.PHONY: dockerfile-test
dockerfile-test: ## Compiles the Dockerfile on a local base, and compares the image with that of `make image` (needs root and `.ci/packages all`)
	@[ -n "$(CAUSEWAY_BIN_DIR)" ] || $(CARGO) $(BINARIES)
	ops/package/tests/docker-build $(or $(CAUSEWAY_BIN_DIR),$(TARGET_DIR)/debug)

.PHONY: interop
interop: ## Runs only the tests against upstream programs, such as Tailscale's and the ACME directory Pebble
	@$(SCRIPTS)/test 'test(/interop|^(stock_derper|acme)::/)'

.PHONY: terraform-check
terraform-check: ## Formats (checks), validates and lints terraform/
	@if [ -z "$(TERRAFORM)" ]; then echo "skipped: neither terraform nor tofu is installed"; exit 0; fi
	export $(terraform_env)
	$(TERRAFORM) fmt -check -recursive terraform
	terraform/tests/forbidden-words terraform
	terraform/tests/readme-tables --check terraform
	for module in $(TERRAFORM_MODULES); do
		$(TERRAFORM) -chdir=$$module init -backend=false -input=false -no-color >/dev/null
		$(TERRAFORM) -chdir=$$module validate -no-color >/dev/null || { echo "$$module does not validate" >&2; exit 1; }
	done
	echo "terraform: $(words $(TERRAFORM_MODULES)) modules are formatted and valid; make cloud-test checks the cloud modules"

.PHONY: terraform-test
terraform-test: ## Runs `terraform test` in every module that has tests
	@if [ -z "$(TERRAFORM)" ]; then echo "skipped: neither terraform nor tofu is installed"; exit 0; fi
	export $(terraform_env)
	for module in $(TERRAFORM_MODULES); do
		[ -d $$module/tests ] || continue
		$(TERRAFORM) -chdir=$$module init -backend=false -input=false -no-color >/dev/null
		$(TERRAFORM) -chdir=$$module test -no-color
	done
	echo "$(notdir $(TERRAFORM)): the modules pass their tests"

.PHONY: cloud-test
cloud-test: ## Tests the Terraform modules for clouds with the clouds' providers against a simulated cloud (Go; minutes at first)
	$(CARGO) $(BINARIES)
	tests-integration/interop/clouds-go/run mocks

.PHONY: aws-test
aws-test: ## The same with AWS's own provider against moto; needs micromamba, Python and 2 GB
	tests-integration/interop/clouds-go/run aws

.PHONY: fleet-apply
fleet-apply: ## Plans a root, checks the plan with the guard, asks, and applies it with enough workers (FLEET=hetzner ALLOW=region)
	@[ -n "$(FLEET)" ] || { echo "usage: make fleet-apply FLEET=ssh [ALLOW=region,address]" >&2; exit 2; }
	cd terraform/fleets/$(FLEET)
	plan=$$(mktemp)
	trap 'rm -f "$$plan"' EXIT
	$(TERRAFORM) plan -out="$$plan"
	verdict=$$($(TERRAFORM) show -json "$$plan" | causeway -o json terraform guard - $(if $(ALLOW),--allow $(ALLOW)))
	read -rp "The guard found no problem. Type yes to apply it: " answer
	[ "$$answer" = yes ]
	$(TERRAFORM) apply -parallelism="$$(sed -n 's/.*"parallelism": *\([0-9]*\).*/\1/p' <<<"$$verdict")" "$$plan"

.ONESHELL:

# Every target works on a fresh Debian machine: `setup` installs what is missing, including Python.
PY := .venv/bin/python
PYTHON_VERSION := $(file < .python-version)
FUZZ_PYTHON_VERSION := 3.14
# The tests start thousands of processes. Without cached bytecode, each one would compile the package first.
unexport PYTHONDONTWRITEBYTECODE
IS_ROOT := $(filter 0,$(shell id -u))
FUZZ_SECONDS ?= 20
SEED ?= 1
SOAK_EVENTS ?= 30
CHAOS_ROUNDS ?= 10
LAB_JOBS ?= 5
LARGE_LAB_JOBS ?= 3
LAB_DIRECTORIES := tests/lab tests/system tests/conformance/cni
OTHER_DIRECTORIES := tests/unit tests/sim tests/store_faults tests/fuzz tests/conformance/policy
BY_GROUP := --dist loadgroup --no-loadscope-reorder
FAST_TESTS := tests/unit
MARKERS := not (exhaustive or compat)
SELECTED = $(shell sed -n '/^\[ci\]/q; /^tests/p' tests/selection.txt)
SELECTED_LABS = $(filter $(addsuffix /%,$(LAB_DIRECTORIES)),$(SELECTED))
CORE_TESTS := $(addprefix tests/unit/,mesh ipam dns npc cni store)
SELECTED_CORE_TESTS = $(CORE_TESTS) $(filter tests/sim/% tests/store_faults/%,$(SELECTED))
SELECTED_MARKERS := not (extended or exhaustive or compat)
SETUP := setup
EXHAUSTIVE_MARKERS := (exhaustive or compat) and not variant
COVERAGE_TESTS ?= $(OTHER_DIRECTORIES) $(LAB_DIRECTORIES)
COVERAGE_MARKERS ?= not compat
DOCKER_VERSIONS ?= installed 26 28
DOCKER_TESTS ?= tests/lab/npc/test_policy_docker.py tests/lab/runtimes/test_docker_networks.py tests/lab/runtimes/test_compose.py tests/docker
# Also noble, with a debootstrap that knows it: make test-install SUITES=noble MIRROR=http://archive.ubuntu.com/ubuntu
SUITES ?= bookworm trixie
# After a change, regenerate the schema of its labels with scripts/traefik_schema.py.
TRAEFIK_VERSION := 3.7.1
SANITIZE := -g -U_FORTIFY_SOURCE -fsanitize=address,undefined -fno-sanitize-recover=all
C_TESTS := $(addprefix tests/unit/net/sleeve/,test_aes_gcm.py test_fast_path.py test_fast_relay.py test_merging.py) \
	tests/unit/dns/test_reply_cache.py tests/unit/controllers/dns/test_dns_queues.py
LAYOUT_TESTS := $(addprefix tests/unit/,net/sleeve/test_buffers.py net/sleeve/test_tap.py dns/transport/test_datagram_batch.py \
	$(addprefix netlink/test_,codec.py messages.py replies.py) netlink/netfilter/test_nftables.py \
	netlink/tunnels/test_wireguard.py netlink/tunnels/test_xfrm.py system/linux/test_pidfd.py \
	features/flows/cache/test_state.py traffic/services/backends/test_sockets.py)
HELM = $(firstword $(wildcard build/helm/bin/helm) $(shell command -v helm))
LOCK := uv pip compile --quiet --upgrade --universal --generate-hashes --no-header --no-annotate --no-emit-index-url
CLUSTER_OPTIONS := --timeout=900 --timeout-method=thread
CLUSTER_PYTEST = $(PY) -m pytest $(CLUSTER_OPTIONS)
STOCK = $(PY) -m tests.testbed.vm
STOCK_TESTS ?= $(LAB_DIRECTORIES) -m "$(MARKERS)" -n 2 $(BY_GROUP)
QEMU_PYTEST = $(PY) -m pytest -p no:cacheprovider --assert=plain --timeout=0
EVERYDAY_TARGETS := demo docs setup format test-core check test test-all bench release clean help-all
FORMAT_HELP = awk -F ':.*\#\# ' '/^\#\#@ / { printf "\n%s\n", substr($$0, 5) } /^[a-z0-9-]+:.*\#\# / { printf "  %-17s %s\n", $$1, $$2 }'
.PHONY: help help-all demo setup setup-check docs clean \
	check test-fast test-core format lint lint-fast lint-web manifests bytecode lock bench \
	test test-all test-extended test-exhaustive test-exhaustive-labs test-labs test-selected test-background test-without-labs test-without-root \
	ci ci-parts nightly nightly-parts \
	test-compat test-runtimes proxies test-sites test-sites-all test-nomad test-docker test-chart test-kubernetes test-sanitizers test-bytecode test-tunnels test-wan \
	test-stock test-recovery test-system coverage fuzz test-vm test-kernels test-kernel-bookworm test-kernel-trixie \
	test-arm64 test-haproxy test-home-lab test-install test-release test-fresh \
	release publish wheel deb image cni

##@ Start

help:            ## list the everyday targets
	@for target in $(EVERYDAY_TARGETS); do grep "^$$target:" Makefile; done | $(FORMAT_HELP)

help-all:        ## list all targets
	@$(FORMAT_HELP) Makefile

demo:            ## run three hosts on this machine (no root needed)
	@scripts/setup.sh demo
	@$(PY) -m weave demo

setup:           ## create .venv and install what all tests and lint need
	@scripts/setup.sh test-all
	@scripts/conda.sh build/compose docker-compose=5.5.1

setup-check:
	@scripts/setup.sh check

docs:            ## build the documentation site in build/site; fails on a broken link
	@scripts/docs.sh

clean:           ## remove everything that setup and the tests made
	@if [ -x $(PY) ]; then $(PY) -m weave lab down --all || true; fi
	@rm -rf .venv build/* dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache *.egg-info
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +

##@ Develop

# mypy uses one core, so the tests run at the same time.
check: setup-check  ## lint, types and the fast tests, in under 2 minutes (no root)
	@$(MAKE) --no-print-directory --jobs=2 --output-sync lint-fast test-fast

test-fast: setup-check
	@$(PY) -m pytest -q $(FAST_TESTS) -m "not (lab or slow or exhaustive or needs)" -n auto --maxprocesses 4 --dist worksteal

test-core: setup-check  ## the fast tests of mesh, IPAM, DNS, policy, CNI and the store (no root)
	@$(MAKE) --no-print-directory test-fast FAST_TESTS="$(CORE_TESTS)"

format: setup-check  ## format the code, sort its imports, and regenerate the tables in docs/
	@$(PY) -m ruff check --select I --fix --quiet .
	@$(PY) -m ruff format --quiet .
	@$(PY) scripts/reference.py

lint: lint-fast  ## style, types, import rules, rules for async code; the Helm chart, if Helm is installed
	@$(PY) scripts/lint_async.py
	@$(if $(HELM),$(HELM) lint --quiet --strict deploy/helm/weave)

lint-fast: setup-check
	@$(PY) -m ruff format --check --quiet .
	@$(PY) -m ruff check .
	@$(PY) scripts/lint_wiring.py
	@$(PY) -m mypy
	@.venv/bin/lint-imports --no-logo

lint-web:        ## lint and type-check the web UI's script (installs Node.js)
	@scripts/lint-web.sh

manifests:       ## render the manifests in deploy/ from the Helm chart
	@scripts/helm.sh
	@deploy/render.sh

bytecode: setup  ## compile the eBPF programs of the flow cache, after a change of their source
	@scripts/programs.sh bytecode
	@$(PY) scripts/bytecode.py

lock:            ## pin the newest dependencies (needs uv)
	$(LOCK) --python-version $(PYTHON_VERSION) pyproject.toml -o requirements/runtime.txt
	$(LOCK) --python-version $(PYTHON_VERSION) --group build -o requirements/build.txt
	$(LOCK) --python-version $(PYTHON_VERSION) --group docs -o requirements/docs.txt
	$(LOCK) --python-version $(PYTHON_VERSION) --extra dev pyproject.toml -o requirements/dev.txt
	$(LOCK) --python-version $(FUZZ_PYTHON_VERSION) --extra dev --group fuzz pyproject.toml -o requirements/fuzz.txt
	$(LOCK) --python-version 3.11 --group rattler -o requirements/rattler.txt
	scripts/rattler.sh lock $(PYTHON_VERSION):x86_64 $(PYTHON_VERSION):aarch64 $(FUZZ_PYTHON_VERSION):x86_64

bench:           ## list the benches; run one with: .venv/bin/python -m bench NAME
	@scripts/setup.sh bench
	@$(PY) -m bench list

##@ Test

# Lab tests wait more than they compute, so several run at a time; tests/schedule.py groups and orders them.
test:            ## the fast tests, and each feature against the real kernel (needs root, and 6 minutes)
	@echo "test: setting up"
	@scripts/setup.sh $(if $(IS_ROOT),test,check)
	@$(PY) -m compileall -q -j 0 weave store  # otherwise the first processes all compile the same modules
ifdef IS_ROOT
	@TESTS_PURPOSES=check,test $(PY) scripts/run_suites.py \
		--suite labs test-labs SETUP= MARKERS="$(SELECTED_MARKERS)" LAB_DIRECTORIES="$(SELECTED_LABS)" \
		--suite core test-selected TESTS="$(SELECTED_CORE_TESTS)" \
		--suite other test-selected TESTS="tests/unit $(addprefix --ignore=,$(CORE_TESTS))"
else
	@echo "test: without root, the labs and the tests that need further programs are left out; to run them: sudo make test"
	@$(PY) scripts/run_suites.py --suite tests test-without-root
endif

test-all: test   ## `make test`, then lint and the tests marked `extended`, `exhaustive` or `compat` (needs root, and 35 minutes)
	@$(MAKE) --no-print-directory --keep-going lint test-extended test-exhaustive test-exhaustive-labs

test-extended: setup  ## the labs and slow tests that `make test` leaves out (needs root)
	@$(PY) scripts/run_suites.py --suite labs test-labs MARKERS=extended --suite other test-background MARKERS=extended

test-exhaustive: setup  ## the unit tests and simulations marked `exhaustive`
	@$(MAKE) --no-print-directory test-without-labs MARKERS="$(EXHAUSTIVE_MARKERS)"

# These labs are larger, and their routers miss real deadlines if simulations compete for the CPU. So nothing runs beside them.
test-exhaustive-labs: setup  ## the labs marked `exhaustive` or `compat` (needs root)
	@scripts/programs.sh docker-28
	@$(MAKE) --no-print-directory test-labs MARKERS="$(EXHAUSTIVE_MARKERS)" LAB_JOBS=$(LARGE_LAB_JOBS)

test-labs: $(SETUP)
	@$(PY) -m pytest $(LAB_DIRECTORIES) --ignore=tests/lab/wan -m "$(MARKERS)" -n $(LAB_JOBS) $(BY_GROUP) --durations=10

# Each worker of xdist would collect all tests, so `make test` runs two halves in one process each.
test-selected:
	@$(PY) -m pytest -q $(TESTS) -m "$(SELECTED_MARKERS)"

test-background: setup
	@nice -n 5 $(MAKE) --no-print-directory test-without-labs

test-without-root: setup-check
	@$(PY) -m pytest $(OTHER_DIRECTORIES) -m "$(SELECTED_MARKERS) and not (lab or needs)" -n 2 --dist worksteal

test-without-labs: setup
	@$(PY) -m pytest $(OTHER_DIRECTORIES) -m "$(MARKERS)" -n 2 --dist worksteal

ci:              ## what CI runs; PART=NAME runs one part. A test that cannot run fails (needs root, and 40 minutes)
	@.ci/run $(PART)

ci-parts:        ## list the parts of `make ci`
	@.ci/run --list

nightly: setup   ## what CI leaves out; PART=NAME runs one part, and DAY=mon the parts of one night (needs root, and up to 45 minutes per part)
	@.ci/run --nightly $(PART) $(addprefix --day=,$(DAY))

nightly-parts:   ## list the parts of `make nightly`
	@.ci/run --nightly --list $(addprefix --day=,$(DAY))

##@ Suites that CI runs

test-compat: setup  ## only the `compat` tests of test-all: Compose, host firewalls, CNI conformance, rolling upgrades (needs root)
	@scripts/programs.sh docker-28
	@$(PY) -m pytest $(LAB_DIRECTORIES) --ignore=tests/lab/wan -m "compat and not variant" -n $(LARGE_LAB_JOBS) $(BY_GROUP)

test-runtimes: setup  ## the same scenarios with Docker, with Podman 5, and with one host of each (needs root)
	@scripts/programs.sh podman-5
	@$(PY) -m pytest tests/runtimes -n 2 $(BY_GROUP) $(SCENARIOS)

test-sites: proxies  ## Traefik, Caddy and dnsmasq on three hosts; the tutorial (needs root)
	@scripts/programs.sh docker-28
	@$(PY) -m pytest tests/sites -m "not variant" -n 2 $(BY_GROUP) $(SCENARIOS)

proxies: setup
	@scripts/conda.sh build/traefik traefik=$(TRAEFIK_VERSION)
	@scripts/conda.sh build/traefik2 traefik=2.11.2
	@scripts/conda.sh build/caddy caddy=2.11.2

test-nomad: setup  ## names and policies with a real Nomad on two hosts (needs root)
	@scripts/conda.sh build/nomad nomad=1.11.3
	@$(PY) -m pytest tests/nomad

test-docker: setup  ## networks of DOCKER_VERSIONS on two hosts (needs root, and 10 minutes)
	@scripts/programs.sh $(addprefix docker-,$(DOCKER_VERSIONS))
	@DOCKER_VERSIONS="$(DOCKER_VERSIONS)" $(PY) -m pytest $(DOCKER_TESTS)

test-chart: setup-check  ## lint and render the Helm chart
	@scripts/helm.sh
	@build/helm/bin/helm lint --strict deploy/helm/weave
	@$(PY) -m pytest -q tests/chart

test-kubernetes: setup  ## a real cluster with our manifests (needs root)
	@scripts/programs.sh kubernetes
	@$(CLUSTER_PYTEST) tests/kubernetes --ignore=tests/kubernetes/test_release.py $(SCENARIOS)

test-sanitizers: setup  ## the tests of the C libraries, under ASan and UBSan
	@mkdir -p build/sanitized
	@scripts/native.sh build/sanitized/libfastpath.so weave/net/sleeve/io/*.c $(SANITIZE)
	@scripts/native.sh build/sanitized/libreplycache.so weave/dns/*.c $(SANITIZE)
	@LD_PRELOAD=$$(cc -print-file-name=libasan.so) ASAN_OPTIONS=detect_leaks=0 TEST_LIBRARIES=build/sanitized \
		$(PY) -m pytest -q -p tests.other_libraries --capture=sys $(C_TESTS) tests/unit/net/sleeve/test_ecn.py

test-bytecode: setup  ## rebuild the eBPF programs, and compare them with the shipped bytecode (needs root)
	@scripts/programs.sh bytecode
	@$(PY) -m pytest -q tests/bytecode

test-tunnels: setup  ## WireGuard and ESP between two hosts, on a stock kernel (needs root)
	@$(STOCK) $(PY) -m tests.vm.tunnels

test-wan: proxies  ## the recipes for a VPS, over WireGuard and NAT, on a stock kernel (needs root)
	@scripts/programs.sh docker-28
	@$(STOCK) $(PY) -m pytest tests/lab/wan $(SCENARIOS)

##@ Other tests

test-stock: setup  ## STOCK_TESTS, by default the labs of `make test test-extended`, on a kernel with a distribution's features (needs root)
	@$(STOCK) $(PY) -m pytest $(STOCK_TESTS)

# A bench exits with 0 if it has measured. Its last line ends with `met` only if all goals are met.
test-recovery: setup  ## the documented recovery times (needs root, and an idle machine)
	@$(PY) -m bench recovery | awk '{ print; verdict = $$NF } END { exit verdict != "met" }'

test-system: setup  ## all features at once, in the labs that SEED chooses; then the soak tests (needs root, and 3 hours)
	@$(PY) -m tests.system --seed $(SEED) --check-all
	@$(PY) -m tests.system --seed $(SEED) --soak $(SOAK_EVENTS)
	@$(PY) -m tests.system --seed $(SEED) --chaos $(CHAOS_ROUNDS)
	@$(PY) -m tests.system.properties --seed $(SEED) --seeds 20
	@scripts/programs.sh podman-5 docker-28
	@$(PY) -m tests.system.containers --seed $(SEED)
	@$(PY) -m tests.system.containers --seed $(SEED) --runtime docker --docker 28
	@$(PY) -m tests.system.churn
	@$(PY) -m tests.system.healthy
	@$(PY) -m tests.system.joined_sites
	@$(PY) -m tests.system.memory_soak

test-sites-all: proxies  ## test-sites with its time limits, which need an idle machine, and sites on Podman (needs root)
	@scripts/programs.sh docker-28 podman-5
	@SITES_CHECK_TIMES=1 $(PY) -m pytest tests/sites

# Measuring slows a process down and imports modules, so the tests of start-up time and of imports are left out. Fewer labs run
# at a time, so that routers meet their deadlines. Rootless labs write their data as another user.
coverage: setup  ## branch coverage per package of the demo and COVERAGE_TESTS, with the processes that they start (needs root)
	@$(PY) -m compileall -q -j 0 weave store
	@rm -rf build/coverage && mkdir -p build && mkdir -m 1777 build/coverage
	@PYTHONPATH=$(CURDIR)/scripts/coverage $(PY) -m weave demo
	@PYTHONPATH=$(CURDIR)/scripts/coverage $(PY) -m pytest $(COVERAGE_TESTS) -m "$(COVERAGE_MARKERS)" \
		--deselect tests/unit/cli/test_startup.py --deselect tests/unit/store/test_imports.py \
		--deselect tests/unit/test_late_imports.py \
		--deselect tests/lab/runtimes/test_cni.py::test_the_plugin_is_available_throughout_a_restart \
		--timeout=900 -n $(LARGE_LAB_JOBS) $(BY_GROUP); status=$$?; \
	$(PY) scripts/coverage/report.py && exit $$status

fuzz: setup      ## fuzz every decoder, in C and in Python, for FUZZ_SECONDS each
	@scripts/programs.sh fuzz
	@tests/fuzz/native/run.sh $(FUZZ_SECONDS)
	@python=$$(scripts/python.sh $(FUZZ_PYTHON_VERSION)) && scripts/venv.sh build/fuzz-venv "$$python" requirements/fuzz.txt
	@build/fuzz-venv/bin/python -m tests.fuzz all --seconds $(FUZZ_SECONDS)

test-vm: setup   ## WireGuard and ESP with complete routers, relays and missing modules, on Debian 12's kernel in QEMU
	@$(STOCK) --suite bookworm $(PY) -m tests.vm.routers
	@$(STOCK) --suite bookworm $(PY) -m tests.vm.relays

test-kernels: test-kernel-bookworm test-kernel-trixie  ## the datapath, policy, a service and the flow cache on the kernels of Debian 12 and 13, in QEMU

test-kernel-bookworm: setup
	@$(STOCK) --suite bookworm $(QEMU_PYTEST) tests/lab/net tests/vm/test_policy.py
	@$(STOCK) --suite bookworm $(QEMU_PYTEST) $(addprefix tests/lab/datapath/test_flow_cache_,differential.py clsact.py) -k "this_kernel or clsact"

test-kernel-trixie: setup
	@$(STOCK) --suite trixie $(QEMU_PYTEST) tests/lab/net tests/vm/test_policy.py
	@$(STOCK) --suite trixie $(QEMU_PYTEST) tests/lab/datapath/test_flow_cache_differential.py -k this_kernel

test-arm64: setup  ## the unit tests of C code, ctypes and structure layouts on arm64, under qemu-user (needs root)
	@scripts/programs.sh arm64
	@scripts/arm64.sh -m pytest -q -p tests.other_libraries -m "not slow" $(C_TESTS) $(LAYOUT_TESTS)

test-haproxy: setup  ## HTTP rules with the haproxy of Debian 13 (needs root)
	@scripts/programs.sh haproxy
	@HAPROXY_SUITE=trixie+haproxy $(PY) -m pytest tests/lab/npc/test_policy_http.py

test-home-lab: proxies build/home-lab  ## the reference test: examples/home-lab through day two (needs root, and 15 minutes)
	@PARTS="debs installer" ARCHES=$$(dpkg --print-architecture) deploy/release.sh
	@$(PY) -m pytest -xs --timeout=900 tests/home_lab $(SCENARIOS)

build/home-lab: tests/home_lab/prepare.sh
	@rm -rf $@
	@KEEP=$@ scripts/fresh.sh trixie $<
	@touch $@

test-install: release  ## install in each way that docs/install.md has, in fresh systems of SUITES (needs root, and 15 minutes)
	@for suite in $(SUITES); do for way in pip deb; do scripts/fresh.sh $$suite tests/install/$$way.sh || exit 1; done; done
	@scripts/fresh.sh trixie tests/install/runtimes.sh
	@scripts/fresh.sh trixie tests/install/methods.sh
	@scripts/programs.sh image
	@deploy/image.sh build/weave.tar && tests/install/containers.sh build/weave.tar

test-release: setup  ## run the files of `make release` on two fresh hosts, in a cluster, and on emulated arm64 (needs root)
	@scripts/programs.sh release docker-26 podman-5
	@lintian --fail-on error,warning dist/*.deb
	@tests/install/publish.sh
	@scripts/fresh.sh bookworm tests/install/readme.sh
	@tests/install/docker-container.sh dist/weave-image-*-amd64.docker.tar.gz build/programs/trixie/usr/sbin/dockerd
	@for runtime in docker podman; do tests/install/wrapper.sh $$runtime dist/weave-image-*-amd64.docker.tar.gz || exit 1; done
	@tests/install/arm64.sh
	@$(CLUSTER_PYTEST) tests/kubernetes/test_release.py

test-fresh:      ## demo and tests in fresh, minimal systems of SUITES (needs root, and an hour)
	@for suite in $(SUITES); do scripts/fresh.sh $$suite sh -c "make demo && make test" || exit 1; done

##@ Build

release:         ## build all files of a release in dist/, for x86-64 and arm64 (needs root; ARCHES=amd64 builds one)
	@deploy/release.sh

publish:         ## push the image and the chart in dist/ to the REGISTRY of `make release`
	@deploy/publish.sh

wheel:           ## build the Python package in dist/, with its compiled part
	@deploy/wheel.sh

deb:             ## build the Debian package in dist/, for Debian 12 and Ubuntu 22.04 and newer
	@deploy/deb.sh

image:           ## build the image of a node without a registry (needs root)
	@deploy/image.sh

cni: setup       ## build the CNI plugins as a static C program, for hosts without Python
	@scripts/cni-program.sh build/cni/weave-net
	@ln -sf weave-net build/cni/weave-ipam

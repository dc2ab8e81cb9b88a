# CONTRIBUTING.md says what the targets do. A fresh clone needs a Rust toolchain; tests/setup installs the rest where it may.

export CARGO_TARGET_DIR ?= $(HOME)/.cache/torus-target
# These targets get link-time optimisation. `make package PROFILE=release` takes half the time. The tests of upgrades make packages
# and images without it, because their old programs share the dependencies of the profile `release`.
PROFILE := $(if $(filter package image test-package test-docs bench%,$(MAKECMDGOALS)),shipped,release)
ifeq ($(PROFILE),shipped)
# Cargo links all programs at once, and each takes up to 5 GB.
CARGO_BUILD_JOBS ?= $(shell awk -v cores=$$(nproc) '/^MemTotal/ { n = int($$2 / 5e6); print (n < 1 ? 1 : n < 4 && n < cores ? n : cores) }' /proc/meminfo)
export CARGO_BUILD_JOBS
endif
export TORUS_BIN_DIR := $(abspath $(CARGO_TARGET_DIR))/$(PROFILE)

# One set of flags everywhere: RocksDB is compiled once for each profile.
CARGO_FLAGS := --profile $(PROFILE) --locked --workspace

.PHONY: build help demo lint unit check release-check test test-quick test-hosts test-docs test-fresh test-kernel test-monitoring test-stores \
	test-upgrade test-golden test-api test-sso test-console test-libvirt test-proxmox test-from-ceph test-csi test-kubernetes test-package test-package-guests \
	test-kubernetes-suite test-kubernetes-nfs test-history test-low-memory test-planted test-power test-repeat test-scale bench metadata-load many-blocks sick-hardware large-clusters slow-syncs soak-metadata soak-states soak-operator simulate simulate-codes simulate-history simulate-large simulate-selftest \
	simulate-metadata simulate-metadata-selftest simulate-features simulate-states simulate-operator simulate-sick simulate-room fuzz package image

build:
	@tests/setup build
	cargo build --profile $(PROFILE) --locked -p torus-cli

help:
	@echo 'make build          builds the programs in $(TORUS_BIN_DIR)'
	@echo 'make demo           shows the main use case on three daemons'
	@echo 'make package        builds a Debian package and a tar archive'
	@echo
	@echo 'make unit CRATE=volume   after an edit: the unit tests of the crate in that folder'
	@echo 'make check          before a commit: the linters and the unit tests'
	@echo 'make test-quick     one or two system tests for each topic'
	@echo '.ci/run             before a merge, as root: about an hour'
	@echo 'make release-check  before a release, as root: all other tests, for several hours'
	@echo
	@echo 'CONTRIBUTING.md lists the other targets.'

# .ci/tiers.txt says which targets .ci/run and this one run. With SHORT=1, some run only the part that each merge needs.
release-check:
	@.ci/release-check $(ONLY)

check-%: .ci/%
	@tests/setup $(CHECK_SETUP)
	@$<

check-selftest: CHECK_SETUP = git
check-fuzz: CHECK_SETUP = build
check-notices: CHECK_SETUP = package

demo: build
	@tests/setup demo
	@tests/scripts/demo

# Some tests mount a file system or make a network, which neither an ordinary user nor a plain container may do.
HAS_ROOT = $(shell unshare --mount --net mount -t tmpfs torus-test /mnt 2>/dev/null && echo yes)

test: build
	@tests/setup test
	tests/scripts/nextest run $(if $(HAS_ROOT),--run-ignored all)
	@$(if $(HAS_ROOT),tests/scripts/hosts,echo "INCOMPLETE: the tests that are 'ignored, needs root' were not run; run 'make test' as root" >&2)

# Compiles incrementally, without optimisation and with debug assertions. TESTS selects some tests by name, and ALL=1 adds the slow ones.
unit: FEWER_CASES = $(if $(TESTS)$(ALL),,TORUS_TEST_SEEDS=$${TORUS_TEST_SEEDS:-6} PROPTEST_CASES=$${PROPTEST_CASES:-24})
unit:
	@tests/setup build
	@test -f '$(CRATE)/Cargo.toml' -a -n '$(CRATE)' || { echo "name the folder of a crate, as in 'make unit CRATE=volume'" >&2; exit 2; }
	@$(FEWER_CASES) tests/scripts/nextest --dev run --manifest-path $(CRATE)/Cargo.toml --lib --status-level slow $(addprefix --features ,$(FEATURES)) \
		$(if $(TESTS)$(ALL),$(TESTS),--profile unit)

check: lint
	tests/scripts/nextest run --lib --bins

test-quick: build
	@tests/setup test
	@tests/scripts/quick $(if $(SHORT),--short)

# With SHARE=K/N, some targets run only the Kth of N parts of their cases. $(call SHARE_OF,WORDS) picks those of that part.
SHARE_OF = $(or $(shell printf '%s\n' $(1) | sed -n '$(subst /,~,$(SHARE))p'),$(error SHARE=$(SHARE) selects nothing))

test-planted: build
	@tests/setup test
	@tests/scripts/nextest run --profile long --ignore-default-filter planted_bug

test-repeat: build
	@tests/setup test
	@tests/scripts/repeat $(or $(RUNS),5) $(if $(HAS_ROOT),--run-ignored all) $(addprefix --partition hash:,$(SHARE)) $(TESTS)

test-scale: build
	@tests/setup test root
	@TORUS_TEST_SCALE=1 tests/scripts/nextest run --test it --profile long --run-ignored all --no-capture scale::

test-hosts: build
	@tests/setup test root
	@tests/scripts/hosts

test-docs: package
	@tests/setup test test-kernel test-package
	@tests/scripts/docs $(CARGO_TARGET_DIR)/package/torus_*.deb

test-fresh:
	@tests/setup test-fresh
	@tests/scripts/fresh $(if $(SHARE),$(call SHARE_OF,$(or $(SUITES),trixie bookworm)),$(SUITES))

test-kernel: build
	@tests/setup test-kernel
ifndef SHORT
	@tests/kernel/run -- tests/kernel/selftest
endif
	@tests/kernel/run -- tests/kernel/walk-through
ifndef SHORT
	@tests/kernel/run --timeout 600 -- tests/kernel/restarts
	@tests/kernel/run -- tests/kernel/full
	@tests/kernel/run -- tests/kernel/repeats
	@tests/kernel/run -- tests/kernel/scratch
	@tests/kernel/run --timeout 600 -- tests/kernel/continuing
endif

test-history: build
	@tests/setup test-kernel bench-disaster
	@tests/kernel/run --timeout 5400 -- tests/kernel/history $(CLONES)

test-low-memory: build
	@tests/setup root test-kernel
	@tests/kernel/memory

test-monitoring: build
	@tests/setup test-monitoring
	@tests/scripts/alerts
	@tests/scripts/receivers

test-console: build
	@tests/setup test-console
	@tests/console/run $(if $(PICTURES),$(PICTURES) $(MINUTES))

test-api: build
	@tests/setup test-api
	@tests/api/run $(if $(SHORT),--short)

test-sso: build
	@tests/setup $@
	@tests/sso/run

test-proxmox: build
	@tests/setup test-proxmox
	@tests/proxmox/run

test-libvirt test-from-ceph: test-%: build
	@tests/setup $@
	@tests/scripts/$*

test-stores: build
	@tests/setup test-stores
	@tests/scripts/stores $(if $(SHORT),--short)
ifndef SHORT
	@tests/scripts/stores-minio
	@tests/scripts/stores-ransom
endif

LAST_RELEASE = $(word 1,$(shell packaging/released))
RELEASE_BEFORE = $(word 2,$(shell packaging/released))
# $(call BUILD_OLD,COMMIT) sets $old to the folder of that commit's programs. OLD=folder takes those instead of building them.
BUILD_OLD = old=$(or $(OLD),$$(bench/binaries-of --for-tests $(1)))

test-upgrade: build
	@tests/setup test root git
	@$(call BUILD_OLD,$(LAST_RELEASE)) && tests/scripts/upgrade "$$old" $(if $(SHORT),--short)
ifeq ($(SHORT)$(OLD),)
	@$(call BUILD_OLD,$(RELEASE_BEFORE)) && tests/scripts/upgrade "$$old"
endif

POWER_OPTIONS = --from $(FROM) $(if $(SHORT),--short) $(addprefix --scenario ,$(SCENARIO)) $(addprefix --rounds ,$(ROUNDS)) \
	$(addprefix --percent ,$(PERCENT)) $(addprefix --file-system ,$(FS))

test-power: build
	@tests/setup test-power git $(if $(filter btrfs,$(FS)),test-power-btrfs)
ifeq ($(filter upgrade,$(or $(SCENARIO),$(if $(SHORT),,upgrade))),)
	@tests/power/run $(POWER_OPTIONS)
else
	@$(call BUILD_OLD,$(LAST_RELEASE)) && tests/power/run --old "$$old" $(POWER_OPTIONS)
endif

# Each release runs these scripts once.
test-golden: build
	@tests/setup test
	@rm -f $(CARGO_TARGET_DIR)/golden*.tar.gz
	@tests/golden/make $(CARGO_TARGET_DIR)/golden.tar.gz
	@tests/golden/make-coded $(CARGO_TARGET_DIR)/golden-coded.tar.gz

test-csi: build
	@tests/setup test-csi
	@tests/kubernetes/sanity fuse

test-kubernetes: test-csi image
	@tests/setup test-kernel test-kubernetes bench-disaster
	@tests/scripts/migration
	@tests/kubernetes/sanity nbd
	@tests/kubernetes/faults
	@tests/kubernetes/daemons
	@$(call BUILD_OLD,$(LAST_RELEASE)) && tests/kubernetes/second-day "$$old" $(LAST_RELEASE)

test-kubernetes-suite: image
	@tests/setup test-csi test-kubernetes
	@tests/kubernetes/external '$(TESTS)' $(SHARE)

test-kubernetes-nfs: image
	@tests/setup test-csi test-kernel test-kubernetes $@
	@tests/kubernetes/nfs

# `make bench NAME=threads` and `make bench-threads` run bench/threads. Each script begins with what it measures.
NAME := compare
bench: bench-$(NAME)

bench-%: bench/% build
	@tests/setup $(BENCH_SETUP)
	@$(BENCH_RUN)

# With FROM=commit, some benchmarks also measure that version: beside this one, or after it.
HAS_OTHER = $(filter command,$(origin FROM))
OTHER = other=$$(bench/binaries-of $(FROM))
BESIDE = $(if $(HAS_OTHER),$(OTHER) && BENCH_OTHER=$$other)
AGAIN = $(if $(HAS_OTHER),&& $(OTHER) && echo "$(FROM):" && TORUS_BIN_DIR=$$other $<)
# CEPH=1 also measures Ceph. DOCS=1 replaces the results in docs/, which show only this version.
WITH_CEPH = $(filter 1,$(CEPH))
FOR_DOCS = $(if $(filter 1,$(DOCS)),BENCH_RESULTS=docs/performance.tsv BENCH_DROP_OTHER=1)

BENCH_SETUP = bench
bench-compare: BENCH_SETUP = bench $@ $(if $(WITH_CEPH),bench-ceph)
bench-api bench-notify: BENCH_SETUP = test
bench-sick: BENCH_SETUP = test root $(if $(WITH_CEPH),bench bench-ceph)
bench-growth bench-history: BENCH_SETUP = demo bench
bench-backup bench-classes bench-compression bench-metadata: BENCH_SETUP = $@
bench-disaster: BENCH_SETUP = test-kernel $@
bench-codes: BENCH_SETUP = $@ $(if $(WITH_CEPH),bench bench-ceph)
bench-scale: BENCH_SETUP = test root
bench-clients: BENCH_SETUP =
bench-console: BENCH_SETUP = test-console
bench-aged: BENCH_SETUP = bench $@ $(if $(WITH_CEPH),bench-ceph)

BENCH_RUN = $<
bench-compare: BENCH_RUN = $(BESIDE) $(if $(WITH_CEPH),BENCH_CEPH=1) $(FOR_DOCS) $<
bench-aged: BENCH_RUN = $(BESIDE) $(if $(WITH_CEPH),BENCH_CEPH=1) $< $(PARTS)
bench-codes: BENCH_RUN = $(if $(WITH_CEPH),BENCH_CEPH=1) $<
bench-threads bench-states: BENCH_RUN = $(BESIDE) $<
bench-sick: BENCH_RUN = $(if $(WITH_CEPH),BENCH_CEPH=1) $< $(PARTS)
bench-scale: BENCH_RUN = $< $(PARTS)
bench-peer bench-growth: BENCH_RUN = $< $(AGAIN)
bench-backup: BENCH_RUN = $< "$(MEBIBYTES)" "$(COPIES)"
bench-disaster: BENCH_RUN = tests/kernel/run --timeout 600 -- $<

bench-clients bench-metadata: metadata-load

bench-aged: many-blocks

bench-sick: sick-hardware

bench-scale: large-clusters many-blocks slow-syncs

bench-compare bench-classes: slow-syncs

slow-syncs:
	cargo build --release --locked -p torus-slow-syncs

many-blocks:
	cargo build --release --locked -p torus-aging

metadata-load sick-hardware large-clusters: build
	cargo build $(CARGO_FLAGS) --bin $@

# $(call RUN,PROGRAM) builds with the features of the whole workspace, so that it shares all crates with `make test`.
RUN = cargo build $(CARGO_FLAGS) --bin $(1) $(2) && $(TORUS_BIN_DIR)/$(1)
SEEDS ?= 1000
FROM ?= 1
BATCH = $(if $(SEED),--seed $(SEED),--from $(FROM) $(if $(MINUTES),--minutes $(MINUTES),--seeds $(SEEDS)))

soak-metadata: build
	@tests/setup soak-metadata
	$(call RUN,soak-metadata) --minutes $(or $(MINUTES),30) --from $(or $(SEED),$(FROM))

soak-states: build
	@tests/setup soak-states
	@for seed in $(or $(SEED),$$(seq $(FROM) $$(($(FROM) + $(or $(RUNS),4) - 1)))); do tests/scripts/states $$seed || exit; done

soak-operator: build
	@tests/setup test
	@for seed in $(or $(SEED),$$(seq $(FROM) $$(($(FROM) + $(or $(RUNS),4) - 1)))); do \
		TORUS_TEST_SEED=$$seed tests/scripts/nextest run admission::careless:: || exit; \
	done

simulate: MINUTES ?= 1000000
simulate simulate-metadata simulate-features simulate-states simulate-operator simulate-sick simulate-room:
	@tests/setup build
	$(call RUN,$@) $(BATCH)

# Most seeds from 1000000000 on have erasure codes (tests/simulation/volumes/src/swarm.rs).
simulate-codes:
	@tests/setup build
	$(call RUN,simulate) --from $$((1000000000 + $(FROM))) --minutes $(or $(MINUTES),1000000)

# The seeds from 2000000000 on have histories.
simulate-history:
	@tests/setup build
	$(call RUN,simulate) --from $$((2000000000 + $(FROM))) $(if $(MINUTES),--minutes $(MINUTES),--seeds 10000)

# The seeds from 3000000000 on have 100 peers.
simulate-large:
	@tests/setup build
	$(call RUN,simulate) --from $$((3000000000 + $(FROM))) $(if $(MINUTES),--minutes $(MINUTES),--seeds 20)

PLANTED = $(shell sed -n 's/.* => "\(M[0-9]*\)",$$/\1/p' tests/simulation/volumes/src/mutation.rs)

simulate-selftest:
	@tests/setup build
	for bug in $(if $(SHARE),$(call SHARE_OF,$(PLANTED)),all); do \
		$(call RUN,simulate,--features torus-simulate/planted) --mutate $$bug --seeds 10000 || exit; \
	done

simulate-metadata-selftest:
	@tests/setup build
	$(call RUN,simulate-metadata,--features torus-simulate-metadata/planted) --mutate all

FUZZED = $(basename $(notdir $(wildcard fuzz/fuzz_targets/*.rs)))

# The targets share MINUTES. For libFuzzer, a time of 0 is no limit.
fuzz:
	@tests/setup build
	@command -v cargo-fuzz >/dev/null || cargo install --locked cargo-fuzz
	for target in $(FUZZED); do \
		cargo fuzz run --fuzz-dir fuzz --sanitizer none $$target -- -runs=$(or $(RUNS),10000000) -rss_limit_mb=512 \
			-max_total_time=$$(($(or $(MINUTES),0) * 60 / $(words $(FUZZED)))) || exit; \
	done

package: build
	@tests/setup package
	@.ci/once package packaging/build $(CARGO_TARGET_DIR)/package $(PROFILE)

image: build
	@tests/setup image
	@.ci/once image packaging/kubernetes/image $(CARGO_TARGET_DIR)/package

test-package: package
	@tests/setup test-package
	@tests/scripts/package $(CARGO_TARGET_DIR)/package/torus_*.deb

# Version 0.2.0 is the last one that cannot pass its connections on.
test-package-guests: package
	@tests/setup test-libvirt
	@$(call BUILD_OLD,$(shell packaging/released 0.2.0)) && tests/scripts/package-guests $(CARGO_TARGET_DIR)/package/torus_*.deb "$$old"

lint:
	@tests/setup build lint
	tests/scripts/lint-scripts
	tests/scripts/lint-languages
	tests/scripts/same-features
	cargo fmt --all --check
	cargo clippy $(CARGO_FLAGS) --all-targets -- --deny warnings
	# Alone it is built without RocksDB, unlike in the workspace.
	cargo clippy --release --locked -p torus-simulate-metadata -- --deny warnings

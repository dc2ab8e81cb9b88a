# CONTRIBUTING.md says what the targets do. A fresh clone needs a Rust toolchain; tests/setup installs the rest where it may.

export CARGO_TARGET_DIR ?= $(HOME)/.cache/torus-target
export TORUS_BIN_DIR := $(abspath $(CARGO_TARGET_DIR))/release

# One profile and one set of flags everywhere: RocksDB is compiled once.
CARGO_FLAGS := --release --locked --workspace

TEST := RUSTC_WRAPPER=$(CURDIR)/tests/scripts/rustc-for-tests cargo test $(CARGO_FLAGS)

.PHONY: build demo lint check test test-quick test-hosts test-docs test-fresh test-kernel test-monitoring test-stores test-upgrade \
	test-api test-libvirt test-proxmox test-from-ceph \
	test-csi test-kubernetes test-package test-package-guests bench metadata-load many-blocks aging-model soak-metadata simulate simulate-selftest \
	simulate-metadata simulate-metadata-selftest simulate-features fuzz package image

build:
	@tests/setup build
	cargo build --release --locked -p torus-cli

demo: build
	@tests/setup demo
	@tests/scripts/demo

# Some tests mount a file system or make a network, which neither an ordinary user nor a plain container may do.
HAS_ROOT = $(shell unshare --mount --net mount -t tmpfs torus-test /mnt 2>/dev/null && echo yes)

test: build
	@tests/setup test
	$(TEST) $(if $(HAS_ROOT),-- --include-ignored)
	@$(if $(HAS_ROOT),tests/scripts/hosts,echo "INCOMPLETE: the tests that are 'ignored, needs root' were not run; run 'make test' as root" >&2)

check: lint
	$(TEST) --lib --bins

test-quick: build
	@tests/setup test
	@tests/scripts/quick $(CARGO_FLAGS)

test-hosts: build
	@tests/setup test
	@tests/scripts/hosts

test-docs: package
	@tests/setup test test-kernel
	@tests/scripts/docs $(CARGO_TARGET_DIR)/package/torus_*.deb

test-fresh:
	@tests/setup test-fresh
	@tests/scripts/fresh $(SUITES)

test-kernel: build
	@tests/setup test-kernel
	@tests/kernel/run -- tests/kernel/selftest
	@tests/kernel/run -- tests/kernel/walk-through
	@tests/kernel/run --timeout 600 -- tests/kernel/restarts
	@tests/kernel/run -- tests/kernel/full
	@tests/kernel/run -- tests/kernel/repeats
	@tests/kernel/run -- tests/kernel/scratch
	@tests/kernel/run --timeout 600 -- tests/kernel/continuing

test-monitoring: build
	@tests/setup test-monitoring
	@tests/scripts/alerts
	@tests/scripts/page

test-api test-proxmox: test-%: build
	@tests/setup $@
	@tests/$*/run

test-libvirt test-from-ceph: test-%: build
	@tests/setup $@
	@tests/scripts/$*

test-stores: build
	@tests/setup test-stores
	@tests/scripts/stores
	@tests/scripts/stores-minio
	@tests/scripts/stores-ransom

# The last release, and the one before it. OLD=folder uses the programs in that folder instead of building them.
RELEASED := 642fb0d
RELEASED_BEFORE := ea92ea9
test-upgrade: build
	@tests/setup test
	@tests/scripts/upgrade $(or $(OLD),$$(bench/binaries-of $(RELEASED)))
	@$(if $(OLD),,tests/scripts/upgrade $$(bench/binaries-of $(RELEASED_BEFORE)))

test-csi: build
	@tests/setup test-csi
	@tests/kubernetes/sanity fuse

test-kubernetes: test-csi image
	@tests/setup test-kernel test-kubernetes bench-disaster
	@tests/scripts/migration
	@tests/kubernetes/sanity nbd
	@tests/kubernetes/faults
	@tests/kubernetes/daemons
	@RELEASED=$(RELEASED) tests/kubernetes/second-day $(or $(OLD),$$(bench/binaries-of $(RELEASED)))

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
bench-compare: BENCH_SETUP = bench $(if $(WITH_CEPH),bench-ceph)
bench-api bench-notify: BENCH_SETUP = test
bench-growth: BENCH_SETUP = demo bench
bench-backup bench-classes bench-compression bench-metadata: BENCH_SETUP = $@
bench-disaster: BENCH_SETUP = test-kernel $@
bench-codes: BENCH_SETUP = $@ $(if $(WITH_CEPH),bench bench-ceph)
bench-clients: BENCH_SETUP =
bench-aged: BENCH_SETUP = bench $@ $(if $(WITH_CEPH),bench-ceph)

BENCH_RUN = $<
bench-compare: BENCH_RUN = $(BESIDE) $(if $(WITH_CEPH),BENCH_CEPH=1) $(FOR_DOCS) $<
bench-aged: BENCH_RUN = $(BESIDE) $(if $(WITH_CEPH),BENCH_CEPH=1) $< $(PARTS)
bench-codes: BENCH_RUN = $(if $(WITH_CEPH),BENCH_CEPH=1) $<
bench-threads: BENCH_RUN = $(BESIDE) $<
bench-peer bench-growth: BENCH_RUN = $< $(AGAIN)
bench-backup: BENCH_RUN = $< "$(MEBIBYTES)" "$(COPIES)"
bench-disaster: BENCH_RUN = tests/kernel/run --timeout 600 -- $<

bench-clients bench-metadata: metadata-load

bench-aged: many-blocks

metadata-load many-blocks: build
	cargo build $(CARGO_FLAGS) --bin $@

aging-model: build
	$(call RUN,$@)

# $(call RUN,PROGRAM) builds with the features of the whole workspace, so that it shares all crates with `make test`.
RUN = cargo build $(CARGO_FLAGS) --bin $(1) $(2) && $(TORUS_BIN_DIR)/$(1)
SEEDS ?= 1000
FROM ?= 1

soak-metadata: build
	@tests/setup soak-metadata
	$(call RUN,soak-metadata) --minutes $(or $(MINUTES),30) --from $(or $(SEED),1)

simulate:
	@tests/setup build
	$(call RUN,simulate) --minutes 1000000

simulate-selftest:
	@tests/setup build
	$(call RUN,simulate,--features torus-simulate/planted) --mutate all --seeds 10000

simulate-metadata:
	@tests/setup build
	$(call RUN,simulate-metadata) $(if $(SEED),--seed $(SEED),--seeds $(SEEDS) --from $(FROM))

simulate-metadata-selftest:
	@tests/setup build
	$(call RUN,simulate-metadata,--features torus-simulate-metadata/planted) --mutate all

simulate-features:
	@tests/setup build
	$(call RUN,simulate-features) $(if $(SEED),--seed $(SEED),--seeds $(SEEDS) --from $(FROM))

RUNS ?= 10000000

fuzz:
	@command -v cargo-fuzz >/dev/null || cargo install --locked cargo-fuzz
	for target in first_message nbd data metadata records; do \
		cargo fuzz run --fuzz-dir fuzz --sanitizer none $$target -- -runs=$(RUNS) -rss_limit_mb=512 || exit; \
	done

package: build
	@tests/setup package
	@packaging/build $(CARGO_TARGET_DIR)/package

image: build
	@tests/setup image
	@packaging/kubernetes/image $(CARGO_TARGET_DIR)/package

test-package: package
	@tests/setup test-package
	@tests/scripts/package $(CARGO_TARGET_DIR)/package/torus_*.deb

# Version 0.2.0 is the last one that cannot pass its connections on. OLD=folder uses its programs instead of building them.
test-package-guests: package
	@tests/setup test-libvirt
	@tests/scripts/package-guests $(CARGO_TARGET_DIR)/package/torus_*.deb $(or $(OLD),$$(bench/binaries-of 642fb0d))

lint:
	@tests/setup build lint
	tests/scripts/lint-scripts
	tests/scripts/lint-languages
	tests/scripts/same-features
	cargo fmt --all --check
	cargo clippy $(CARGO_FLAGS) --all-targets -- --deny warnings
	# Alone it is built without RocksDB, unlike in the workspace.
	cargo clippy --release --locked -p torus-simulate-metadata -- --deny warnings

# What a fresh clone needs is a Rust toolchain; tests/setup installs the rest where it may.
#
#   make build        the binaries, in $(CARGO_TARGET_DIR)/release
#   make demo         a cluster of three daemons, a volume, a daemon killed: shown step by step
#   make test         all tests of all crates, the system tests among them
#   make test-hosts   three hosts of three disks in namespaces, each killed under fio; needs root; part of `make test`
#   make test-fresh   `make demo` in a bare Debian root, for two releases: SUITES=trixie for one
#   make test-kernel  the kernel's own NBD driver and a file system, under User-Mode Linux
#   make test-monitoring  the alerts in a real Prometheus, and the web page in Chromium
#   make test-stores  backups to real S3 and SSH servers with faults; needs root and micromamba
#   make test-csi     the CSI driver without Kubernetes: csi-sanity and faults; needs root and Go
#   make test-kubernetes  also with the kernel's NBD driver, in a real Kubernetes, and a migration of QEMU; needs micromamba too
#   make bench        three daemons beside qemu-nbd on a file; CEPH=1: and beside Ceph, whose packages it installs;
#                     DOCS=1: the results become those in docs/
#   make bench-threads  CPU time of the busiest thread for a request
#   make bench-peer   CPU time of the threads of one daemon that serves many volumes
#   make bench-growth  what idle peers, thin volumes and snapshots cost at three sizes
#                     FROM=commit: these four also measure that version
#   make bench-counters  bench-threads with counters on and off
#   make bench-backup  backups and restores beside qemu-img and restic; needs root and micromamba
#   make bench-disaster  from an empty host to a database that answers, under User-Mode Linux
#   make bench-limits  what fio gets from a volume with limits
#   make bench-sustained  random writes on a volume that fills much of its cluster
#   make bench-rebuild  the latency of a client while the copies of a dead peer are made again
#   make bench-blocks  the memory and CPU time that many blocks cost a daemon
#   make bench-clients  the CPU time of idle clients while other volumes change
#   make bench-metadata  the metadata service beside etcd, which it installs
#   make soak-metadata  five daemons under faults, for MINUTES (30); what clients saw must be linearizable
#   make simulate     the deterministic simulation, until it is stopped
#   make simulate-selftest  planted bugs that the simulation must find
#   make simulate-metadata  the same for the metadata group: SEEDS=1000 FROM=1, or SEED=7 for one
#   make simulate-metadata-selftest  planted bugs there
#   make fuzz         random input for everything that strangers and users can send; RUNS=10000000 for each
#   make package      a Debian package and a tar archive, in $(CARGO_TARGET_DIR)/package
#   make image        the image for Kubernetes, in the same folder; needs root
#   make test-docs    every command of the README and the guides, on five hosts in a guest
#   make test-package  installs that in a new Debian system, which it boots under User-Mode Linux
#   make lint         formatting, clippy and shellcheck

export CARGO_TARGET_DIR ?= $(HOME)/.cache/torus-target
export TORUS_BIN_DIR := $(abspath $(CARGO_TARGET_DIR))/release

# One profile and one set of flags everywhere: RocksDB is compiled once.
CARGO_FLAGS := --release --locked --workspace

.PHONY: build demo test test-fresh test-kernel bench bench-sustained bench-rebuild bench-blocks bench-clients bench-metadata soak-metadata \
	simulate simulate-selftest simulate-metadata simulate-metadata-selftest fuzz package test-docs test-package lint \
	test-csi test-kubernetes image test-stores bench-backup bench-disaster \
	test-monitoring test-hosts bench-threads bench-peer bench-counters bench-limits bench-growth

# With FROM=commit, a benchmark also measures that version: beside this one, or after it.
WITH_OTHER = $(if $(filter command,$(origin FROM)),other=$$(bench/binaries-of $(FROM)) && $(1))
BESIDE = $(call WITH_OTHER,BENCH_OTHER=$$other)
AGAIN = $(call WITH_OTHER,echo "$(FROM):" && TORUS_BIN_DIR=$$other bench/$(@:bench-%=%))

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
	cargo test $(CARGO_FLAGS) $(if $(HAS_ROOT),-- --include-ignored)
	@$(if $(HAS_ROOT),tests/scripts/hosts,echo "INCOMPLETE: the tests that are 'ignored, needs root' were not run; run 'make test' as root" >&2)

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

test-stores: build
	@tests/setup test-stores
	@tests/scripts/stores

test-csi: build
	@tests/setup test-csi
	@tests/kubernetes/sanity fuse

test-kubernetes: test-csi image
	@tests/setup test-kernel test-kubernetes bench-disaster
	@tests/scripts/migration
	@tests/kubernetes/sanity nbd
	@tests/kubernetes/faults
	@tests/kubernetes/daemons

bench-backup: build
	@tests/setup bench-backup
	@bench/backup "$(MEBIBYTES)" "$(COPIES)"

bench-disaster: build
	@tests/setup test-kernel bench-disaster
	@tests/kernel/run --timeout 600 -- bench/disaster

bench: build
	@tests/setup bench $(if $(filter 1,$(CEPH)),bench-ceph)
	@$(BESIDE) $(if $(filter 1,$(CEPH)),BENCH_CEPH=1) $(if $(filter 1,$(DOCS)),BENCH_RESULTS=docs/performance.tsv) bench/compare

bench-threads: build
	@tests/setup bench
	@$(BESIDE) bench/threads

bench-counters: build
	@tests/setup bench
	@BENCH_OTHER_ENV=TORUS_NO_COUNTERS=1 bench/threads

bench-peer: build
	@tests/setup bench
	@bench/peer
	@$(AGAIN)

bench-growth: build
	@tests/setup demo bench
	@bench/growth
	@$(AGAIN)

bench-limits: build
	@tests/setup bench
	@bench/limits

bench-sustained: build
	@tests/setup bench
	@bench/sustained

bench-rebuild: build
	@tests/setup bench
	@bench/rebuild

bench-blocks: build
	@tests/setup bench
	@bench/blocks

bench-clients: build
	cargo build --release --locked -p torus-metadata-load
	@bench/clients

bench-metadata: build
	@tests/setup bench-metadata
	cargo build --release --locked -p torus-metadata-load
	@bench/metadata

soak-metadata: build
	@tests/setup soak-metadata
	cargo run --release --locked -p torus-soak -- --minutes $(or $(MINUTES),30) --from $(or $(SEED),1)

simulate:
	cargo run --release --locked -p torus-simulate -- --minutes 1000000

simulate-selftest:
	cargo run --release --locked -p torus-simulate --features planted -- --mutate all --seeds 10000

SIMULATE_METADATA := cargo run --release --locked -p torus-simulate-metadata
SEEDS ?= 1000
FROM ?= 1

# Needs no C++: the log stands on a simulated disk in place of RocksDB.
simulate-metadata:
	$(SIMULATE_METADATA) -- $(if $(SEED),--seed $(SEED),--seeds $(SEEDS) --from $(FROM))

simulate-metadata-selftest:
	$(SIMULATE_METADATA) --features planted -- --mutate all

RUNS ?= 10000000

fuzz:
	@command -v cargo-fuzz >/dev/null || cargo install --locked cargo-fuzz
	for target in first_message nbd data metadata; do \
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

lint:
	@tests/setup build lint
	shellcheck --shell bash tests/scripts/hosts tests/scripts/package-disks.bash
	cargo fmt --all --check
	cargo clippy $(CARGO_FLAGS) --all-targets -- --deny warnings
	# Alone it is built without RocksDB, unlike in the workspace.
	cargo clippy --release --locked -p torus-simulate-metadata -- --deny warnings

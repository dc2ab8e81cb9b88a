# Tests every change, builds the package and the image for both architectures, and publishes them for a tag.
# docs/internals/releasing.md describes the whole procedure.
name: CI

on:
  push:
    branches: [main]
    tags: ['v*']
  pull_request:
  # For the release check with new seeds, and for the advisories, which appear without any change on our side.
  schedule:
    - cron: '23 5 * * 1'

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

env:
  # Pinned, because each new version of clippy has new warnings, and warnings are errors.
  RUSTUP_TOOLCHAIN: 1.100.1
  # A runner is only guaranteed 14 GB of disk. The packaged programs are stripped anyway.
  CARGO_PROFILE_RELEASE_DEBUG: 'false'

jobs:
  test:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: '1.27'
          cache: false
      - uses: actions/setup-python@v6
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # As root, because the tests mount file systems and create networks. Not strict on arm64, which has no User-Mode Linux.
      - run: >-
          sudo --preserve-env env "HOME=$HOME" "PATH=$PATH:$HOME/micromamba-bin" CC=gcc-14
          CARGO_TARGET_DIR=/var/tmp/torus-target TORUS_CI_STRICT=${{ runner.arch == 'X64' && '1' || '' }} .ci/run

  # Each target of the release check gets a machine, because together they take longer than a job may.
  # A change or a tag needs only the upgrade.
  targets:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      list: ${{ steps.list.outputs.list }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        run: |
          targets=$(awk '$1 == "release" { print $3 }' .ci/tiers.txt)
          [ "$GITHUB_EVENT_NAME" = schedule ] || targets=test-upgrade
          echo "list=$(jq -Rnc '[inputs]' <<<"$targets")" >>"$GITHUB_OUTPUT"

  release-check:
    needs: targets
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(needs.targets.outputs.list) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 200
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version: '1.27'
          cache: false
      - uses: actions/setup-python@v6
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      # Some tests install a Debian system.
      - run: sudo apt-get update && sudo apt-get install --yes debian-archive-keyring
      - run: >-
          sudo --preserve-env env "HOME=$HOME" "PATH=$PATH:$HOME/micromamba-bin" CC=gcc-14
          CARGO_TARGET_DIR=/var/tmp/torus-target make release-check FULL=1 ONLY=${{ matrix.target }}
      - if: failure()
        run: cat /var/tmp/torus-target/tiers/release/*.log

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: PATH=$PATH:$HOME/micromamba-bin .ci/dependencies advisories

  package:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The programs need at least the C library that they were built with, so they are built on Debian 12.
    container:
      image: rust:1-bookworm
      # mmdebstrap mounts /proc and /dev in the root file system of the image.
      options: --privileged
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
      CARGO_TARGET_DIR: /var/tmp/torus-target
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        if: github.ref_type == 'tag'
        run: diff <(echo "$GITHUB_REF_NAME") <(echo "v$(packaging/version)")
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      # In a container, git distrusts the checkout, which belongs to another user.
      - run: TORUS_COMMIT=${GITHUB_SHA:0:7} make package image
      - name: Collect the files
        run: |
          version=$(packaging/version)
          mv "$CARGO_TARGET_DIR/package" dist
          mv "dist/torus-$version-image.tar" "dist/torus-$version-image-$ARCHITECTURE.tar"
          gzip dist/*.tar
      - name: Install the package
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends ./dist/torus_*_"$ARCHITECTURE".deb
          torusctl --version
      - uses: actions/upload-artifact@v7
        with:
          name: torus-${{ matrix.architecture }}
          path: dist
          if-no-files-found: error
          retention-days: 7

  publish:
    if: github.ref_type == 'tag'
    needs: [test, release-check, advisories, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: torus-*
          merge-multiple: true
          path: dist
      - name: Add the chart, the manifests and checksums
        working-directory: dist
        run: |
          helm package ../packaging/kubernetes/chart
          cp ../packaging/kubernetes/torus-csi.yaml .
          sha256sum torus* >SHA256SUMS
      - name: Take the release notes from the changelog
        run: |
          awk -v heading="## ${GITHUB_REF_NAME#v}" '/^## / { inside = $0 == heading; next } inside' CHANGELOG.md |
            sed -E "s|\]\(([^):]*)\)|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)|g" >notes.md
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --title "Torus ${GITHUB_REF_NAME#v}" --notes-file notes.md dist/*
        env:
          GH_TOKEN: ${{ github.token }}

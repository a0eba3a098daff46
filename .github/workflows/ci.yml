# Runs all tests on Linux x86-64 with .ci/run, including upgrades from the newest release, and the quick tests on the other platforms.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests run as root on Debian. They mount file systems and make network namespaces, and --init reaps their orphans.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev --sysctl net.ipv6.conf.lo.disable_ipv6=0
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # Releases are built from their commits.
          fetch-depth: 0
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install
      - uses: actions/cache/restore@v5
        id: release
        with:
          path: target/releases
          key: newest-release-${{ hashFiles('tests/releases.txt') }}
      - uses: actions/cache@v5
        with:
          path: |
            /usr/local/cargo/registry
            target/*/build
          key: test-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml') }}
      - run: scripts/build-releases.sh newest
      # The release is saved now, because a job whose tests fail saves no cache at its end.
      - uses: actions/cache/save@v5
        if: steps.release.outputs.cache-hit != 'true'
        with:
          path: target/releases
          key: ${{ steps.release.outputs.cache-primary-key }}
      - run: .ci/run

  quick:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    env:
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_DEV_DEBUG: 0
      MOIM_TEST_NO_SKIPS: 1
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: rustup toolchain install
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cargo/registry
            target/debug
          key: quick-${{ matrix.runner }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml') }}
      - run: scripts/test.sh quick

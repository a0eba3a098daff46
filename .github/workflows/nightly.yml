# Runs scripts/nightly.sh with all released binaries. Each part is a job, because together they approach GitHub's six-hour limit.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

jobs:
  releases:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install
      - uses: actions/cache@v5
        with:
          path: target/releases
          key: all-releases-${{ hashFiles('tests/releases.txt') }}
      - run: scripts/build-releases.sh

  test:
    needs: releases
    strategy:
      fail-fast: false
      matrix:
        part: [store, clients, kubernetes, hosts, soak, visits, aged, crowd, balancer, overload, company, peer, fuzz, release, packaging, systems]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The same container as in ci.yml.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev --sysctl net.ipv6.conf.lo.disable_ipv6=0
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install
      - uses: actions/cache/restore@v5
        with:
          path: target/releases
          key: all-releases-${{ hashFiles('tests/releases.txt') }}
          fail-on-cache-miss: true
      - if: matrix.part == 'kubernetes' || matrix.part == 'systems'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: scripts/nightly.sh ${{ matrix.part }}

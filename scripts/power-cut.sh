#!/usr/bin/env bash
# Cuts the power of a cluster's nodes many times (200, or the first argument), and checks each time that everything
# acknowledged is still there. Needs root, loop devices, mkfs.ext4 and mkfs.xfs. CI makes 6 cuts.
set -euo pipefail
cd "$(dirname "$0")/.."
export MOIM_TEST_POWER_CUTS="${1:-200}" MOIM_TEST_POWER_SEED="${MOIM_TEST_POWER_SEED:-$RANDOM}"
exec cargo test --locked --test process power -- --ignored --nocapture

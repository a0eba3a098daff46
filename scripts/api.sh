#!/usr/bin/env bash
# Compares the public Rust API of both crates, hidden items included, with the lists in tests/api. Every mode fails if a released
# signature has changed or is gone.
#
#   scripts/api.sh [check]   also fails if tests/api/unreleased.txt is out of date, and shows the difference
#   scripts/api.sh update    rewrites tests/api/unreleased.txt
#   scripts/api.sh release   moves its signatures to tests/api/released.txt
set -euo pipefail
mode=${1:-check}
case $mode in
  check | update | release) ;;
  -h | --help) exec sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0" ;;
  *) echo "api.sh: there is no mode \"$mode\"; see --help" >&2; exit 2 ;;
esac
cd "$(dirname "$0")/.."
docs=${CARGO_TARGET_DIR:-target}/doc

# Cargo does not know of the JSON files. It runs rustdoc if the HTML is missing.
rm -f "$docs"/{moim,moim_raft}{.json,/index.html}
RUSTDOC=$PWD/tests/api/rustdoc.sh cargo doc --quiet --lib --no-deps --locked
cargo run --quiet --locked -p moim-api-check -- "$mode" "$docs"/{moim,moim_raft}.json

#!/usr/bin/env bash
# Checks on Linux that moim and its tests compile for macOS without a warning, and that a build for Windows ends with one message.
# Nothing is linked or run. rustc needs the standard libraries of both targets, which `scripts/nightly.sh systems` fetches.
set -euo pipefail
cd "$(dirname "$0")/.."

export CARGO_TARGET_DIR=$PWD/target/systems
mkdir -p "$CARGO_TARGET_DIR"
# Some dependencies compile C code, which `cargo check` never uses. This stand-in for the target's compiler writes empty files.
cat >"$CARGO_TARGET_DIR/cc" <<'STAND_IN'
#!/bin/sh
while [ $# -gt 0 ]; do
  case $1 in
    '-?') exit 1 ;;
    -o) : >"$2" ;;
    -Fo*) : >"${1#-Fo}" ;;
    -out:*) : >"${1#-out:}" ;;
  esac
  shift
done
STAND_IN
chmod +x "$CARGO_TARGET_DIR/cc"
export TARGET_CC=$CARGO_TARGET_DIR/cc RUSTFLAGS="-D warnings"

TARGET_AR=$(command -v ar) SDKROOT=/ cargo check --locked --target aarch64-apple-darwin --bins --tests --examples

# --keep-going shows each error that some order of the jobs can give.
output=$(TARGET_AR=$TARGET_CC cargo check --locked --quiet --color never --keep-going --target x86_64-pc-windows-msvc 2>&1) || true
echo "$output"
errors=$(grep '^error' <<<"$output" | grep -vx 'error: build script logged errors') || true
[[ $errors = *WSL* && $errors != *$'\n'* ]] || { echo "check-systems.sh: a build for Windows must give one error, which names WSL" >&2; exit 1; }
echo "check-systems.sh: moim compiles for macOS, and the error above is the one that Windows must get"

#!/usr/bin/env bash
# Measures the tables of src/docs/reference/benchmarks.md, and prints them as Markdown with the commit and the hardware.
# `scripts/bench.sh --help` lists the sections and options.
set -euo pipefail
clients=$(dirname "$0")/../tests/clients

for tool in node npm; do
  command -v "$tool" >/dev/null || { echo "bench.sh: missing: $tool. On Debian: apt-get install nodejs npm" >&2; exit 2; }
done
[ -d "$clients/node_modules" ] || npm ci --prefix "$clients" --no-audit --no-fund >&2
exec node "$clients/bench/page/main.mjs" "$@"

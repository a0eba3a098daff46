#!/usr/bin/env bash
# Measures moim beside a chat on Node.js and Redis, and one on plain socketioxide and Redis (tests/peer): three nodes each, with the
# same clients in one run. `scripts/bench-peer.sh --help` lists the scenarios and options.
set -euo pipefail
clients=$(dirname "$0")/../tests/clients

for tool in node npm; do
  command -v "$tool" >/dev/null || { echo "bench-peer.sh: missing: $tool. On Debian: apt-get install nodejs npm" >&2; exit 2; }
done
[ -d "$clients/node_modules" ] || npm ci --prefix "$clients" --no-audit --no-fund
exec node "$clients/bench/peer/main.mjs" "$@"

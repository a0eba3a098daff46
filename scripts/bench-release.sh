#!/usr/bin/env bash
# Measures this version beside a released one, and prints for each figure how many times as much this version takes. Both run three
# nodes on this machine, and the same clients measure them in turns, so the ratios hold although machines differ. It takes
# under three minutes beside a built program.
#
#   scripts/bench-release.sh [PROGRAM]   # the older program; by default the newest release, which is built if it is not cached
set -euo pipefail
cd "$(dirname "$0")/.."

folder=$(mktemp -d)
started=()
stop() { kill "${started[@]}" 2>/dev/null || true; wait "${started[@]}" 2>/dev/null || true; rm -rf "$folder"; }
trap stop EXIT

old=${1-}
if [ -z "$old" ]; then
  packed=$(scripts/build-releases.sh newest)
  old=$folder/moim
  xz --decompress --stdout "$packed" >"$old"
  chmod +x "$old"
  echo "compared with $(basename "$packed" .xz)"
fi
cargo build --release --locked
new=target/release/moim

declare -A port=([old]=4000 [new]=5000)
for side in old new; do
  TMPDIR=$folder "${!side}" dev --port "${port[$side]}" >"$folder/$side.log" 2>&1 & started+=($!)
done
for side in old new; do
  for n in 1 2 3; do
    until curl -sf "127.0.0.1:$((port[$side] + n))/readyz" >/dev/null; do
      for program in "${started[@]}"; do
        kill -0 "$program" 2>/dev/null || { cat "$folder"/*.log >&2; exit 1; }
      done
      sleep 0.1
    done
  done
done

measure() { # SIDE BENCH ARGUMENTS…
  local side=$1 urls
  shift
  urls=$(for n in 1 2 3; do echo "http://127.0.0.1:$((port[$side] + n))"; done | paste -sd,)
  "$new" bench "$@" --url "$urls" --json 2>/dev/null >>"$folder/$side.$1"
}
for round in 1 2 3; do
  for bench in "connect --sockets 500" "rooms --seconds 4" "fanout --seconds 4" "storm --sockets 500 --rounds 6" \
    "ramp --rooms 2 --members 5 --rate 2000 --steps 1 --seconds 4"; do
    # The side that begins changes with each round, because the first one finds a quieter machine.
    for side in $( ((round % 2)) && echo old new || echo new old); do
      # shellcheck disable=SC2086 # The arguments are words.
      measure "$side" $bench
    done
  done
done
node tests/clients/bench/ratios.mjs "$folder"

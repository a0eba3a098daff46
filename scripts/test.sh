#!/usr/bin/env bash
# Runs all tests: style, Rust, then stock Socket.IO clients against the built binary. A step that fails does not keep the others
# from running. What takes hours, or is left to chance, is in scripts/nightly.sh.
#
# On Debian and Ubuntu it first installs the programs that the tests need (scripts/setup.sh). Tests whose program is still missing
# are skipped, and listed at the end.
#
#   MOIM_TEST_INSTALL=0     installs no program
#   MOIM_TEST_NO_SKIPS=1    makes a missing program or a skipped test a failure
set -uo pipefail
if [ $# != 0 ]; then
  sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0"
  case $1 in -h | --help) exit 0 ;; *) echo "test.sh takes no arguments" >&2; exit 2 ;; esac
fi
cd "$(dirname "$0")/.." || exit 1
source scripts/setup.sh

has cargo || { echo "test.sh: missing: cargo, which comes from https://rustup.rs" >&2; exit 2; }
install_missing all
missing=$(missing_rows all | cut -d'|' -f1 | xargs)
[ -z "$missing" ] || { echo "test.sh: missing: $missing" >&2; exit 2; }

failed=()
# Runs a command, prints how long it took, and remembers it if it fails.
step() {
  local begun=$SECONDS
  echo "== $*"
  "$@" || { failed+=("$*"); echo "== FAILED: $*"; }
  echo "== $((SECONDS - begun)) s"
}

# Hundreds of stock clients need the optimised program, which is also the one that is deployed. It is built with the time that the
# next steps leave: compilers often use one core, and most tests wait.
log=$(mktemp)
nice -n 19 cargo build --release --locked >"$log" 2>&1 &
build=$!
trap 'kill "$build" 2>/dev/null; rm -f "$log"' EXIT
install_missing

step cargo fmt --all --check
if has git && has shellcheck; then step scripts/lint.sh shell; fi
if has node && has npm; then
  step npm ci --prefix tests/clients --no-audit --no-fund
  step scripts/lint.sh javascript
fi
step cargo clippy --all-targets --locked -- -D warnings
if has cargo-deny; then
  deny=(cargo deny --locked --config .ci/deny.toml)
  step "${deny[@]}" check licenses bans sources
  # The database of advisories is on another server than the crates, which not every machine can reach.
  if timeout 60 "${deny[@]}" fetch db >/dev/null 2>&1; then
    step "${deny[@]}" --offline check advisories
  else
    echo "== advisories are not checked: their database cannot be reached"
  fi
fi
RUSTDOCFLAGS="-D warnings" step cargo doc --no-deps --document-private-items --locked
# This builds the examples too, which some of the stock clients use.
step cargo test --no-run --locked
rust_tests=(cargo test --no-fail-fast --locked)
has openssl || rust_tests+=(-- --skip common_key_and_certificate_formats_are_read)
step "${rust_tests[@]}"
optimised_build() { wait "$build" || { cat "$log"; return 1; }; }
step optimised_build
# The build has ended, so its process id may belong to another process by now.
trap 'rm -f "$log"' EXIT
stock_clients() { MOIM_BIN="$PWD/target/release/moim" npm test --prefix tests/clients | tee "$log"; }
if has node && has npm; then step stock_clients; fi

# Node.js reports a skipped test as "﹣ name (time) # reason". Tests with the same reason are counted together.
skipped_tests() { sed -n 's/.*﹣ .* # //p' "$log" | sort | uniq -c | sed -E 's/^ *([0-9]+) /\1 in tests\/clients: /'; }
skipped=$(skipped_groups; skipped_tests)
if [ -n "$skipped" ]; then
  echo "== skipped:"
  echo "   ${skipped//$'\n'/$'\n'   }"
  # Released binaries may always be missing, because no package has them.
  if [ "${MOIM_TEST_NO_SKIPS-}" = 1 ] && grep -qv MOIM_TEST_RELEASES <<<"$skipped"; then failed+=("MOIM_TEST_NO_SKIPS allows no skips"); fi
fi
if [ ${#failed[@]} -gt 0 ]; then
  echo "== ${#failed[@]} steps failed:"
  printf '   %s\n' "${failed[@]}"
  exit 1
fi
echo "== all passed${skipped:+, except for what was skipped}"

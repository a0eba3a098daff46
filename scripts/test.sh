#!/usr/bin/env bash
# Runs the tests. A step that fails does not keep the others from running. What takes hours, or is left to chance, is in
# scripts/nightly.sh.
#
#   scripts/test.sh         the lints, the Rust tests and stock Socket.IO clients in parallel, with one lightly optimised build
#   scripts/test.sh quick   three nodes, a rolling restart under stock clients and admin HTTP, with a debug build and without root
#   scripts/test.sh AREA    the Rust and client tests of one area, with an incremental debug build
#
# On Debian and Ubuntu it first installs the programs that the tests need (scripts/setup.sh). On a terminal, it asks before it
# uses sudo. Tests whose program is still missing are skipped, and listed at the end.
#
#   MOIM_TEST_INSTALL=0        installs no program
#   MOIM_TEST_NO_SKIPS=1       makes a missing program or a skipped test a failure, unless it needs a release that was not built
#   MOIM_TEST_PROFILE=checked  tests an area with the build of the full run
#   MOIM_BIN=FILE              gives the client tests of an area this program
#   MOIM_TEST_CONCURRENCY=N    runs N client test files at once, instead of as many as keep the cores busy
#   RUST_TEST_THREADS=N        runs N Rust tests at once, instead of two per core
set -uo pipefail
[[ ${MOIM_BIN:-/} = /* ]] || MOIM_BIN=$PWD/$MOIM_BIN
cd "$(dirname "$0")/.." || exit 1
source scripts/setup.sh
source scripts/areas.sh
source scripts/steps.sh

refuse() { echo "test.sh: $*" >&2; exit 2; }

# Ends the run if one of the programs in $1 is missing. $2 is appended to the error.
require_programs() {
  local missing
  missing=$(missing_rows "$1" | cut -d'|' -f1 | xargs)
  [ -z "$missing" ] || refuse "missing: $missing${2-}"
}

# These use the dev profile. Cargo locks one directory for each profile, so they can run beside the build of the tests.
check_style() {
  buffered_step cargo fmt --all --check
  if has git && has shellcheck; then buffered_step scripts/lint.sh shell; fi
  if has node && has npm; then buffered_step scripts/lint.sh javascript; fi
  buffered_step cargo clippy --all-targets --locked -- -D warnings
  # Applications use the library without the commands.
  buffered_step cargo check --lib --no-default-features --locked
  if has cargo-deny; then
    local deny=(cargo deny --locked --config .ci/deny.toml)
    buffered_step "${deny[@]}" check licenses bans sources
    # The database of advisories is on another server than the crates, which not every machine can reach.
    if timeout 60 "${deny[@]}" fetch db >/dev/null 2>&1; then
      buffered_step "${deny[@]}" --offline check advisories
    else
      echo "== advisories are not checked: their database cannot be reached"
    fi
  fi
  # The image and the release run this only after their long build.
  buffered_step scripts/licenses.sh "$work/licenses"
  RUSTDOCFLAGS="-D warnings" buffered_step cargo doc --no-deps --document-private-items --locked
}

find_tests() { list_tests "$profile" | select_tests "$area" >"$work/tests" && list_ignored_tests "$profile" >"$work/ignored"; }
# Prints the selected tests of a program.
tests_of() { sed -n "s|^$1/||p" "$work/tests"; }

# Succeeds if a Rust test is not ignored, or if it has #[ignore = "needs A, B"] and this machine has both. Records a skip otherwise.
# Tests that are ignored for another reason, such as the entry points of child processes, never run.
can_run() {
  local row need
  row=$(grep -m1 "^$1 " "$work/ignored") || return 0
  [[ $row = "$1 needs "* ]] || return 1
  for need in ${row#* needs }; do
    has "${need%,}" || { echo "in Rust: needs ${need%,}" >>"$work/skips"; return 1; }
  done
}

# Runs the selected tests of one Rust test program.
rust_tests() {
  local name names=() program=(--test "$1")
  case $1 in
    doc) cargo test --locked --profile "$profile" --doc; return ;;
    lib | raft) program=(--lib) ;;
  esac
  while read -r name; do
    if can_run "$name"; then names+=("$name"); fi
  done < <(tests_of "$1")
  [ ${#names[@]} != 0 ] || return 0
  cargo test --no-fail-fast --locked --profile "$profile" "${program[@]}" -- --include-ignored --exact "${names[@]}"
}

client_tests() {
  echo "== with $MOIM_BIN"
  MOIM_BIN=$MOIM_BIN MOIM_TEST_EXAMPLES=$built/examples MOIM_TEST_FILES=$(tests_of clients | sed 's/$/.test.mjs/') \
    npm test --prefix tests/clients 2>&1 | tee "$work/clients"
}

run_rust_tests() {
  local program
  for program in $(cut -d/ -f1 "$work/tests" | uniq | grep -vx clients); do buffered_step rust_tests "$program"; done
}

run_client_tests() {
  if has node && has npm && [ -n "$(tests_of clients)" ]; then step client_tests || true; fi
}

build_and_test() {
  [ "$profile" = dev ] || export RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/rustc-wrapper.sh
  # This also builds the program and the examples, which client tests use.
  step cargo test --no-run --locked --profile "$profile" || return 0
  step find_tests
  in_parallel run_rust_tests run_client_tests
}

# Node.js reports a skipped test as "﹣ name (time) # reason". Tests with the same reason are counted together.
skipped_tests() { sed -n 's|.*﹣ .* # |in tests/clients: |p' "$work/clients" | sort - "$work/skips" | uniq -c | sed 's/^ *//'; }

# Prints the result, and ends the run if a step has failed.
report() {
  local skipped
  skipped=$(skipped_groups "$programs"; skipped_tests)
  if [ -n "$skipped" ]; then
    echo "== skipped:"
    echo "   ${skipped//$'\n'/$'\n'   }"
    [[ $skipped != *"needs release"* ]] ||
      echo "== to include the upgrades from releases, run scripts/build-releases.sh once (add \"newest\" for only the last release)"
    # Released binaries may be missing, because building all of them takes longer than the tests.
    if [ "${MOIM_TEST_NO_SKIPS-}" = 1 ] && grep -qv "needs release" <<<"$skipped"; then record_failure "MOIM_TEST_NO_SKIPS allows no skips"; fi
  fi
  if [ ! -e "$work/passing" ]; then
    echo "== $(grep -c . "$work/failed") steps failed:"
    sed 's/^/   /' "$work/failed"
    exit 1
  fi
  echo "== all passed${skipped:+, except for what was skipped}"
}

area=${*-}
case $area in -h | --help) sed -n '/^set /q; 2,$s/^# \{0,1\}//p' scripts/test.sh; echo $'\nAreas:'; describe_areas; exit 0 ;; esac
[ $# = 0 ] || is_area "$area" || refuse "there is no area \"$area\". Name one of these:"$'\n'"$(describe_areas)"
case $area in
  "") profile=checked MOIM_BIN= ;;
  quick) profile=dev MOIM_BIN= ;;
  *) profile=${MOIM_TEST_PROFILE:-dev} ;;
esac
[[ $profile =~ ^(dev|checked)$ ]] || refuse "MOIM_TEST_PROFILE must be dev or checked, not \"$profile\""
has cargo || refuse "missing: cargo, which comes from https://rustup.rs"
target=${CARGO_TARGET_DIR:-target}
[[ $target = /* ]] || target=$PWD/$target
work=$(mktemp -d) || exit 1
: >"$work/passing"
: >"$work/clients"
: >"$work/skips"
trap 'print_unfinished_steps; rm -rf "$work"' EXIT

# The programs that this run needs. An empty list stands for all.
programs=${area:+cc node npm $(programs_of_area "$area")}
[ "$area" != quick ] || MAY_USE_SUDO=0
install_missing "$programs"
require_programs cc
[ "$area" != quick ] || require_programs "node npm" ". The client tests need Node.js 26 or later, with npm"

built=$target/${profile/dev/debug}
MOIM_BIN=${MOIM_BIN:-$built/moim}
# Tests mostly wait for elections and timeouts, so more of them run at once than there are cores.
cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * cores))}

if has node && has npm; then step install_npm_packages; fi
if [ -n "$area" ]; then build_and_test; else in_parallel check_style build_and_test; fi
report

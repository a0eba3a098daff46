#!/usr/bin/env bash
# Builds the released binaries that the upgrade tests need, from the commits in tests/releases.txt, and prints their paths. Each is
# built once, which takes several minutes, and cached in MOIM_TEST_RELEASES (by default target/releases).
#
#   scripts/build-releases.sh           all releases
#   scripts/build-releases.sh newest    the newest release
#   scripts/build-releases.sh COMMIT    the release whose commit begins with COMMIT
set -euo pipefail
case ${1-} in -h | --help) exec sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0" ;; esac
cd "$(dirname "$0")/.."

refuse() { echo "build-releases.sh: $*" >&2; exit 2; }

[ $# -le 1 ] || refuse "name one release, or none to build all"
commits=$(grep -oE '^[0-9a-f]+' tests/releases.txt)
if [ "${1-}" = newest ]; then
  commits=$(tail -n 1 <<<"$commits")
else
  commits=$(grep "^${1-}" <<<"$commits") || refuse "tests/releases.txt lists no release $1"
fi
cache=${MOIM_TEST_RELEASES:-target/releases}
work=$PWD/target/release-build-$$
partial=$cache/partial-$$
trap 'rm -rf "$work" "$partial"' EXIT

# Builds the commit $1 into the file $2, which appears only when it is complete.
build() {
  local program
  for program in git cargo xz; do command -v "$program" >/dev/null || refuse "missing: $program"; done
  git cat-file -e "$1" 2>/dev/null || refuse "commit $1 is not in this checkout. Use a full clone, or run: git fetch --unshallow"
  echo "== building release ${1:0:7}"
  mkdir -p "$cache" "$work/$1"
  # The releases share their compiled dependencies. -m gives the sources the current time, so that Cargo sees them as changed.
  git archive "$1" | tar -xmf - -C "$work/$1"
  (cd "$work/$1" && MOIM_COMMIT=${1:0:7} cargo build --release --locked --bin moim --target-dir "$work/target")
  xz -1 --stdout "$work/target/release/moim" >"$partial"
  mv "$partial" "$2"
}

for commit in $commits; do
  file=$cache/moim-${commit:0:7}.xz
  if [ ! -f "$file" ]; then build "$commit" "$file" >&2; fi
  echo "$file"
done

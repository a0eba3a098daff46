#!/usr/bin/env bash
# Runs what scripts/test.sh leaves out: long campaigns, random faults, and what has to be compiled or downloaded for it alone. A part
# that fails does not keep the others from running. A failure prints the seed that leads to it. Run scripts/build-releases.sh
# first, or the upgrades from releases are skipped, and crowd, balancer and overload fail.
#
# Those three compare their figures with the last release. They fail on a broken invariant or a regression, but not on a missed target.
# An apparent regression is measured up to twice more, which adds to the minutes below.
#
#   scripts/nightly.sh [PART…]      # all parts unless some are named
#
# Minutes on a machine with two cores:
#
#   store     22   random faults for 10 minutes, each failpoint in both roles, 100 power cuts (as root), long random histories
#   clients  150   stock clients during random faults for 10 minutes; all features together under overlapping faults for
#                  6 minutes; every bad deploy and harmful setting, and a hundred healthy deploys; a client in Rust
#                  (which needs libssl-dev and pkg-config), a project outside the checkout, the Debian package, also in a real systemd
#                  (as root)
#   kubernetes 20  rollouts, scaling and a restore on a real control plane (as root; fetched with micromamba)
#   hosts     25   each fault of a disk, link or machine on hosts in network namespaces, and random pairs of them (as root)
#   soak      62   an hour of steady load, in whose second half memory, disk and open files must be level
#   visits    20   a million short visits, whose second half adds at most a tenth to memory and disk
#   aged      20   upgrades from each release in MOIM_TEST_RELEASES and rollbacks, with a million messages
#   crowd     30   rolling restarts and upgrades in place under 3,000 to 30,000 clients, beside a release; a rolling restart under
#                  9,000 with the recommended options behind HAProxy; a crash under 10,000; the replacement of all machines
#   balancer  20   6,000 default clients beside WebSocket-only ones, behind the shipped HAProxy file and round robin: their cost, an
#                  upgrade in place, a crash and a rolling restart
#   overload  75   6,000 stock clients behind HAProxy reconnect at once: after crashes and restarts, with TLS, a hook and workers
#   company   15   2,000 users log in at once and load their rooms, then a rolling restart and a crash; also with ten times the rooms,
#                  and with a tenth of the auth hook's capacity
#   peer      13   our log beside an independent one, on the same random operations
#   fuzz       9   damaged input for our parsers, 20 seconds for each kind
#   release   20   all stock clients against the optimised program, and its speed beside that of the last release
#   packaging 10   the Dockerfile and compose.yaml with buildah, the files of a release on a bare Debian (both as root), and the
#                  training of the optimised build
#   systems    5   cargo check for macOS, the message for Windows, and the workflows in actionlint (all fetched with micromamba)
set -uo pipefail
case ${1-} in -h | --help) exec sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0" ;; esac
cd "$(dirname "$0")/.." || exit 1
source scripts/setup.sh
export MOIM_TEST_NIGHTLY=1 MOIM_TEST_DEV=1 MOIM_TEST_SEED="${MOIM_TEST_SEED:-$RANDOM}" MOIM_TEST_CHAOS_SEED="${MOIM_TEST_CHAOS_SEED:-$RANDOM}" MOIM_TEST_POWER_SEED="${MOIM_TEST_POWER_SEED:-$RANDOM}"

# Installs packages of conda-forge into target/tools/$1, unless the program $2 is there. Further arguments go to micromamba.
install_from_conda() {
  [ ! -x "$TOOLS/$1/bin/$2" ] || return 0
  has micromamba || { echo "nightly.sh: missing: micromamba, which fetches $2" >&2; return 1; }
  micromamba create --quiet --yes --prefix "$TOOLS/$1" --channel conda-forge "${@:3}"
}

store() {
  local flags=(--nocapture)
  # Only root may mount the file systems whose power is cut.
  if has root; then flags+=(--include-ignored); fi
  MOIM_TEST_CHAOS_SECONDS=600 MOIM_TEST_POWER_CUTS=100 cargo test --locked --test process -- "${flags[@]}" &&
    cargo test --locked --test state &&
    cargo test --locked --test cluster sessions_that_are_lost_together
}

clients() {
  cargo build --locked --bins --examples && install_npm_packages &&
    MOIM_TEST_SECONDS=${MOIM_TEST_SECONDS:-600} npm run nightly --prefix tests/clients
}

# Debian has no package of Kubernetes' control plane.
kubernetes() {
  install_from_conda kubernetes kube-apiserver kubernetes-server=1.34 kubernetes-client=1.34 etcd &&
    cargo build --release --locked && install_npm_packages &&
    PATH=$TOOLS/kubernetes/bin:$PATH MOIM_BIN=$PWD/target/release/moim npm run nightly:kubernetes --prefix tests/clients
}

hosts() {
  cargo build --release --locked && install_npm_packages &&
    MOIM_BIN=$PWD/target/release/moim npm run nightly:hosts --prefix tests/clients
}

soak() {
  cargo build --release --locked && install_npm_packages &&
    MOIM_BIN=$PWD/target/release/moim npm run nightly:soak --prefix tests/clients
}

visits() {
  cargo build --release --locked && install_npm_packages &&
    MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/visits.mjs
}

aged() {
  cargo build --release --locked && install_npm_packages &&
    MOIM_BIN=$PWD/target/release/moim MOIM_TEST_AGED_MESSAGES=${MOIM_TEST_AGED_MESSAGES:-1000000} \
      node --test --test-reporter=spec --test-force-exit tests/clients/deploy/upgrade_aged.test.mjs
}

crowd() {
  cargo build --release --locked && install_npm_packages || return
  local status=0
  MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/large_roll.mjs || status=1
  MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/replacement.mjs || status=1
  MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/crash.mjs || status=1
  MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/in_place.mjs || status=1
  return "$status"
}

balancer() {
  cargo build --release --locked && install_npm_packages &&
    MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/default_clients.mjs
}

overload() {
  cargo build --release --locked && install_npm_packages || return
  local status=0
  MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/overload.mjs || status=1
  MOIM_BIN=$PWD/target/release/moim taskset -c 0 node tests/clients/bench/overload.mjs --clients 3000 follower || status=1
  return "$status"
}

company() {
  cargo build --release --locked && install_npm_packages || return
  local status=0
  MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/company.mjs || status=1
  MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/company.mjs --rooms-per-user 600 || status=1
  MOIM_BIN=$PWD/target/release/moim node tests/clients/bench/company.mjs --hook-rate 10 || status=1
  return "$status"
}

peer() { cargo clippy --locked -p moim-peer --all-targets -- -D warnings && cargo test --locked -p moim-peer; }

fuzz() { scripts/fuzz.sh 20; }

release() {
  cargo build --release --locked && cargo build --locked --examples && install_npm_packages &&
    MOIM_BIN=$PWD/target/release/moim npm test --prefix tests/clients && scripts/bench-release.sh
}

packaging() {
  cargo build --release --locked && install_npm_packages &&
    MOIM_BIN=$PWD/target/release/moim npm run nightly:packaging --prefix tests/clients
}

# The compiler comes from conda-forge, so that the machine's rustup gets no further targets.
systems() {
  install_from_conda actionlint actionlint actionlint=1.7 && "$TOOLS/actionlint/bin/actionlint" &&
    install_from_conda rust rustc --no-deps \
      rust{,-std-aarch64-apple-darwin,-std-x86_64-pc-windows-msvc,-std-"$(rustc --print host-tuple)"}=1.100 &&
    RUSTC=$TOOLS/rust/bin/rustc scripts/check-systems.sh
}

ALL_PARTS=(store clients kubernetes hosts soak visits aged crowd balancer overload company peer fuzz release packaging systems)
parts=("$@")
[ $# -gt 0 ] || parts=("${ALL_PARTS[@]}")
for part in "${parts[@]}"; do
  [[ " ${ALL_PARTS[*]} " = *" $part "* ]] || { echo "nightly.sh: there is no part $part: ${ALL_PARTS[*]}" >&2; exit 2; }
done
PROGRAMS+='
buildah        | buildah           | image
debootstrap    | debootstrap       | image, archive, systemd
systemd-nspawn | systemd-container | systemd
'
# shellcheck disable=SC2119 # The argument is optional.
install_missing
failed=()
for part in "${parts[@]}"; do
  begun=$SECONDS
  echo "== $part"
  "$part" || failed+=("$part")
  echo "== $part took $(((SECONDS - begun + 59) / 60)) minutes"
done
[ ${#failed[@]} = 0 ] || { echo "== failed: ${failed[*]}"; exit 1; }
echo "== all passed"

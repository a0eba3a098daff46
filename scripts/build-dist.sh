#!/usr/bin/env bash
# Builds target/dist/moim, the program of the package and the image, with link-time and profile-guided optimisation.
# The profile comes from an instrumented build that serves `moim bench` on loopback. So the program is compiled twice.
#
#   LLVM_PROFDATA=FILE       llvm-profdata of rustc's LLVM version, if not that of `rustup component add llvm-tools`.
#                            Without the tool, the program is built once, without a profile
#   MOIM_TRAINING_PORT=7500  the --port of the `moim dev` that is profiled
set -euo pipefail
if [ $# != 0 ]; then
  sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0"
  case $1 in -h | --help) exit 0 ;; *) echo "build-dist.sh takes no arguments" >&2; exit 2 ;; esac
fi
cd "$(dirname "$0")/.."

host=$(rustc --print host-tuple)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
moim=$target/$host/dist/moim
profiles=$target/dist/profiles
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
port=${MOIM_TRAINING_PORT:-7500}

# Builds with these flags for rustc. --target keeps them from build scripts. The encoded form allows spaces in a path.
build() {
  local flags
  read -ra flags <<<"${RUSTFLAGS-}"
  flags+=("$@")
  CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f'; echo "${flags[*]}") cargo build --profile dist --target "$host" --locked --bin moim
}

# Runs each kind of load on three nodes, which write their profiles when they stop. The secret makes them use TLS.
train() (
  head --bytes 32 /dev/urandom | base64 >"$profiles/secret"
  : >"$profiles/dev.log"
  LLVM_PROFILE_FILE=$profiles/%p.profraw MOIM_CLUSTER_SECRET_FILE=$profiles/secret "$moim" dev --port "$port" </dev/null >>"$profiles/dev.log" &
  cluster=$!
  trap 'kill "$cluster" 2>/dev/null; wait "$cluster"' EXIT
  until grep --quiet "are ready" "$profiles/dev.log"; do
    kill -0 "$cluster" 2>/dev/null || { echo "build-dist.sh: moim dev did not start. MOIM_TRAINING_PORT sets its port" >&2; exit 1; }
    sleep 0.1
  done
  urls=http://127.0.0.1:$((port + 1)),http://127.0.0.1:$((port + 2)),http://127.0.0.1:$((port + 3))
  bench() { LLVM_PROFILE_FILE=/dev/null "$moim" bench "$@" --url "$urls" >/dev/null; }
  bench connect --sockets 2000 --rate 200
  bench storm --sockets 500 --rounds 4 --message
  bench rooms --seconds 15
  bench fanout --sockets 30 --rate 100 --seconds 20
  bench fanout --sockets 10 --rate 1000 --seconds 10
  bench fanout --sockets 300 --rate 100 --seconds 5
)

if command -v "$profdata" >/dev/null; then
  build -Cprofile-generate
  rm -rf "$profiles"
  mkdir -p "$profiles"
  train
  "$profdata" merge --output "$profiles/moim.profdata" "$profiles"/*.profraw
  build -Cprofile-use="$profiles/moim.profdata"
elif [ -n "${LLVM_PROFDATA-}" ]; then
  echo "build-dist.sh: LLVM_PROFDATA: there is no program $profdata" >&2
  exit 2
else
  echo "build-dist.sh: building without a profile. For a faster program: rustup component add llvm-tools" >&2
  build
fi
install -D "$moim" "$target/dist/moim"

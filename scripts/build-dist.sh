#!/usr/bin/env bash
# Builds target/dist/moim, the program of a release and of the image. No path of this machine is in it.
#
#   scripts/build-dist.sh            with link-time and profile-guided optimisation. An instrumented build serves the load of
#                                    scripts/train.sh first, so the program is compiled twice
#   scripts/build-dist.sh PROFILE    compiled once, with cargo's profile release or dev
#
#   LLVM_PROFDATA=FILE       llvm-profdata of rustc's LLVM version, if not that of `rustup component add llvm-tools`.
#                            Without the tool, the program is built once, without training
#   MOIM_TRAINING_PORT=7500  the --port of the `moim dev` that is trained
set -euo pipefail
profile=${*:-dist}
case $profile in
  dist | release | dev) ;;
  -h | --help) exec sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0" ;;
  *) echo "build-dist.sh: there is no profile $profile: use dist, release or dev" >&2; exit 2 ;;
esac
cd -P "$(dirname "$0")/.."

host=$(rustc --print host-tuple)
sysroot=$(rustc --print sysroot)
target=${CARGO_TARGET_DIR:-target}
[[ $target = /* ]] || target=$PWD/$target
moim=$target/$host/${profile/dev/debug}/moim
training=$target/dist/profiles
profdata=${LLVM_PROFDATA:-$sysroot/lib/rustlib/$host/bin/llvm-profdata}

# Panic messages and log events name their source file, so both compilers get a replacement for each folder. The last match wins.
cargo fetch --locked --target "$host"
replacements=("$PWD=." "$target=target" "$sysroot/lib/rustlib/src/rust=rust")
for registry in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*; do replacements+=("$registry=crates"); done
CFLAGS="${CFLAGS-}$(printf ' "-ffile-prefix-map=%s"' "${replacements[@]}")"
export CFLAGS CC_SHELL_ESCAPED_FLAGS=1

# Builds with these flags for rustc. --target keeps them from build scripts. The encoded form allows spaces in a path.
build() {
  local flags
  read -ra flags <<<"${RUSTFLAGS-}"
  flags+=("${replacements[@]/#/--remap-path-prefix=}" "$@")
  CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f'; echo "${flags[*]}") cargo build --profile "$profile" --target "$host" --locked --bin moim
}

if [ "$profile" != dist ]; then
  build
elif command -v "$profdata" >/dev/null; then
  build -Cprofile-generate
  rm -rf "$training"
  scripts/train.sh "$moim" "$training"
  "$profdata" merge --output "$training/moim.profdata" "$training"/*.profraw
  build -Cprofile-use="$training/moim.profdata"
elif [ -n "${LLVM_PROFDATA-}" ]; then
  echo "build-dist.sh: LLVM_PROFDATA: there is no program $profdata" >&2
  exit 2
else
  echo "build-dist.sh: building without training. For a faster program: rustup component add llvm-tools" >&2
  build
fi
mkdir -p "$target/dist"
install "$moim" "$target/dist/moim"

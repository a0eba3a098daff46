#!/usr/bin/env bash
# Writes the licences of moim and of the third-party code in its program. Most of them must accompany each copy of the binary.
#
#   scripts/licenses.sh FOLDER
set -euo pipefail
if [[ $# != 1 || $1 = -* ]]; then
  sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0"
  case ${1-} in -h | --help) exit 0 ;; *) exit 2 ;; esac
fi
mkdir -p "$1"
folder=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."

fail() { echo "licenses.sh: $*" >&2; exit 1; }
heading() { printf '\n======== %s\n\n' "$1"; }
# Prints the MIT licence with these copyright holders.
mit_license() { printf 'Copyright (c) %s\n' "$@"; echo; sed -n '/^Permission/,$p' LICENSE-MIT; }

print_crate() {
  local name=$1 version=$2 license=$3 file files sources
  sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${version#v}")
  [ -d "${sources[0]}" ] || fail "cargo's registry folder has no source of $name $version"
  # Subfolders have the licences of bundled C libraries.
  files=$(find "${sources[0]}" -type f \( -iname 'licen[cs]e*' -o -iname 'copyright*' -o -iname 'notice*' \) | LC_ALL=C sort)
  heading "$name $version: $license"
  if [ -n "$files" ]; then
    while read -r file; do printf -- '-------- %s\n\n%s\n\n' "${file#"${sources[0]}/"}" "$(<"$file")"; done <<<"$files"
  elif [ "$license" = "MIT OR Apache-2.0" ]; then
    echo "See LICENSE-APACHE."
  elif [[ $name = socketioxide* || $name = engineioxide* ]]; then
    # These crates are published without the licence file of their repository.
    mit_license "2023 Théodore Prévot"
  elif [ "$name" = mimalloc ]; then
    echo "See libmimalloc-sys, which comes from the same repository."
  else
    fail "$name $version has no licence file: add its notice to this script"
  fi
}

install -m 644 LICENSE-APACHE LICENSE-MIT "$folder/"
{
  echo "moim contains the following third-party code."
  heading "socket.io-client: MIT"
  cat src/web/LICENSE-socket.io-client
  heading "component-emitter, notepack.io and socket.io-msgpack-parser, in the bundles of socket.io-client: MIT"
  mit_license "2014 Component contributors" "2014 Ion Drive Software Ltd." "2017 Damien Arrachequesne"
  heading "The Rust standard library: MIT OR Apache-2.0"
  echo "See LICENSE-APACHE."
  cargo tree --locked --color never --package moim --edges normal,no-proc-macro --prefix none --format '{p} {l}' |
    sed '/^moim /d; /^moim-raft /d; s/ (\*)$//' | LC_ALL=C sort -u |
    while read -r name version license; do print_crate "$name" "$version" "$license"; done
} >"$folder/THIRD-PARTY"

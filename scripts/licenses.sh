#!/usr/bin/env bash
# Prints the licences of the third-party code in the program. Most of them must accompany a copy of the binary.
set -euo pipefail
cd "$(dirname "$0")/.."

echo "moim contains the following third-party code."
printf '\n======== socket.io-client: MIT\n\n'
cat src/web/LICENSE-socket.io-client
printf '\n======== The Rust standard library: MIT OR Apache-2.0\n'

cargo tree --locked --color never --package moim --edges normal,no-proc-macro --prefix none --format '{p} {l}' |
  sed '/^moim /d; /^moim-raft /d; s/ (\*)$//' | LC_ALL=C sort -u |
  while read -r name version license; do
    printf '\n======== %s %s: %s\n' "$name" "$version" "$license"
    sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${version#v}")
    [ -d "${sources[0]}" ] || { echo "licenses.sh: cargo's registry folder has no source of $name $version" >&2; exit 1; }
    # Subfolders have the licences of bundled C libraries.
    find "${sources[0]}" -type f \( -iname 'licen[cs]e*' -o -iname 'copyright*' -o -iname 'notice*' \) | LC_ALL=C sort |
      while read -r file; do
        printf '\n-------- %s\n\n' "${file#"${sources[0]}/"}"
        cat "$file"
      done
  done

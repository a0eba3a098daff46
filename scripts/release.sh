#!/usr/bin/env bash
# Makes the files of a release for this machine's platform in target/artifacts/: the archive, the Debian package (on Linux), the npm
# tarball and their checksums. It publishes nothing. Guide: src/docs/develop/compatibility.md.
#
#   scripts/release.sh TAG            builds the program first. TAG is "v" and the version of Cargo.toml
#   scripts/release.sh TAG PROGRAM    makes a trial of a program that scripts/build-dist.sh has built already
set -euo pipefail

# The oldest glibc on which a release runs. src/docs/operate/install.md promises it.
OLDEST_GLIBC=2.34

usage() { sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0"; }
refuse() { echo "release.sh: $*" >&2; exit 2; }
warn_of_trial() { echo "release.sh: $1, so these files are a trial. Do not publish them" >&2; }

check_tools() {
  local tool missing='' tools=(cargo git strip tar gzip shasum)
  [ "$system" != linux ] || tools+=(objdump dpkg-deb dpkg-shlibdeps)
  for tool in "${tools[@]}"; do command -v "$tool" >/dev/null || missing+=" $tool"; done
  [ -z "$missing" ] || refuse "missing:$missing. On Debian: apt-get install git binutils dpkg-dev, and Rust from https://rustup.rs"
}

check_source() {
  [ "$tag" = "v$version" ] || refuse "the tag is $tag, but Cargo.toml has the version $version. Use the tag v$version, or change the version"
  grep -qF "\"version\": \"$version\"" src/workers/npm/package.json || refuse "set the version of src/workers/npm/package.json to $version"
  # git exits with 1 if the tag is missing, and with another code if it cannot read the repository.
  [ ! -e .git ] || tagged_commit=$(git rev-parse --quiet --verify "refs/tags/$tag^{commit}") || [ $? = 1 ] ||
    refuse "git cannot read this checkout, so the tag cannot be checked"
  if [ -z "$tagged_commit" ]; then
    warn_of_trial "git has no tag $tag"
    return
  fi
  [ "$tagged_commit" = "$(git rev-parse HEAD)" ] || refuse "the tag $tag names another commit. Run: git checkout $tag"
  local changes
  changes=$(git status --porcelain --untracked-files=normal) ||
    refuse "git cannot read this checkout, so its files cannot be checked"
  [ -z "$changes" ] || refuse "the files differ from the tag $tag. See: git status"
}

# Checks the version that a program reports, such as "moim 0.3.0+a7cd9a81".
check_program_version() {
  local reported
  reported=$("$1" --version </dev/null) || refuse "$1 does not run on this machine"
  [ "${reported%+*}" = "moim $version" ] || refuse "the program reports \"$reported\", but the tag is $tag. Build it again"
  [[ -z $tagged_commit || $tagged_commit = "${reported#*+}"* ]] ||
    refuse "the program reports \"$reported\", which lacks the tag's commit. Build it again"
}

check_program_is_portable() {
  local glibc path
  for path in /registry/src/ /rustlib/src/ "$PWD"/{src,raft/src,target}/; do
    ! LC_ALL=C grep -qF "$path" "$1" ||
      refuse "the program contains paths of the machine that built it ($path). Build it with scripts/build-dist.sh"
  done
  [ "$system" = linux ] || return 0
  glibc=$({ echo "$OLDEST_GLIBC"; objdump -p "$1" | sed -n 's/.* GLIBC_\([0-9.]*\)$/\1/p'; } | sort -V | tail -1)
  [ "$glibc" = "$OLDEST_GLIBC" ] || refuse "the program needs glibc $glibc, but a release runs on $OLDEST_GLIBC. Build it on Debian 12"
}

make_archive() {
  mkdir "$tree/completions"
  "$tree/moim" completions bash >"$tree/completions/moim.bash"
  "$tree/moim" completions zsh >"$tree/completions/_moim"
  "$tree/moim" completions fish >"$tree/completions/moim.fish"
  scripts/licenses.sh "$tree/licenses"
  [ "$system" != linux ] || install -m 644 scripts/deploy/{moim.service,moim-backup.service,moim-backup.timer} "$tree/"
  # The archive names no user of this machine. GNU tar and the tar of macOS have different flags for that.
  local owner=(--owner=0 --group=0)
  [[ $(tar --version) = *GNU* ]] || owner=(--uid 0 --gid 0)
  COPYFILE_DISABLE=1 tar -c -f - "${owner[@]}" --numeric-owner -C "$work" "$name" | gzip -n >"$files/$name.tar.gz"
}

case ${1-} in -h | --help) usage; exit 0 ;; esac
[[ $# = [12] ]] || { usage >&2; exit 2; }
tag=$1 program=${2-}
if [ $# = 2 ]; then
  [[ -f $program && -x $program ]] || refuse "\"$program\" is no executable file"
  [[ $program = /* ]] || program=$PWD/$program
fi
cd -P "$(dirname "$0")/.."
umask 022

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
tagged_commit=
system=$(uname -s | sed 's/Linux/linux/; s/Darwin/macos/')
platform=$system-$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
name=moim-$version-$platform
check_tools
check_source
if [ -z "$program" ]; then
  scripts/build-dist.sh
  program=${CARGO_TARGET_DIR:-target}/dist/moim
elif [ -n "$tagged_commit" ]; then
  warn_of_trial "the given program may be no optimised build"
fi
check_program_version "$program"

# The files are made in another folder first, so that a failure leaves no partial release.
mkdir -p target
work=$(mktemp -d "$PWD/target/artifacts.XXXXXX")
trap 'rm -rf "$work"' EXIT
tree=$work/$name files=$work/files
mkdir "$tree" "$files"
install "$program" "$tree/moim"
strip "$tree/moim"
check_program_is_portable "$tree/moim"

make_archive
"$tree/moim" worker package "$files" >/dev/null
if [ "$system" = linux ]; then
  scripts/package.sh "$tree/moim" "$tree/licenses" >/dev/null
  cp target/package/*.deb "$files/"
fi
(cd "$files" && shasum -a 256 moim* >"SHA256SUMS-$platform")

rm -rf target/artifacts
mv "$files" target/artifacts
du -h target/artifacts/*

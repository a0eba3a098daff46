#!/usr/bin/env bash
# Makes the Debian package in target/package/, beside the program without debug symbols and their checksums. Its version is that of
# Cargo.toml. Raise it for each release, so that machines see the new package. scripts/release.sh makes all files of a release.
#
#   scripts/package.sh                   builds the program first (scripts/build-dist.sh)
#   scripts/package.sh PROGRAM           packages one that is built already
#   scripts/package.sh PROGRAM FOLDER    also puts the files of FOLDER into /usr/share/doc/moim
set -euo pipefail
case ${1-} in -h | --help) exec sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0" ;; esac
cd "$(dirname "$0")/.."
umask 022

missing=
for tool in strip dpkg-deb dpkg-shlibdeps; do command -v "$tool" >/dev/null || missing+=" $tool"; done
if [ -n "$missing" ]; then
  echo "package.sh: missing:$missing. On Debian: apt-get install binutils dpkg-dev" >&2
  exit 2
fi
[ $# -gt 0 ] || scripts/build-dist.sh
program=${1:-${CARGO_TARGET_DIR:-target}/dist/moim}

files=scripts/deploy
out=target/package
tree=$out/tree # what the Debian package installs
rm -rf "$out"
mkdir -p "$tree"/{DEBIAN,etc/moim,usr/share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}}

install -D "$program" "$tree/usr/bin/moim"
strip "$tree/usr/bin/moim"
moim=$tree/usr/bin/moim
version=$("$moim" --version | cut -d " " -f 2 | cut -d + -f 1)
architecture=$(dpkg --print-architecture)
install "$moim" "$out/moim-$version-linux-$architecture"

install -D -m 644 -t "$tree/usr/lib/systemd/system" "$files"/{moim.service,moim-backup.service,moim-backup.timer}
install -D -m 644 "$files/debian/sysusers.conf" "$tree/usr/lib/sysusers.d/moim.conf"
"$moim" completions bash >"$tree/usr/share/bash-completion/completions/moim"
"$moim" completions zsh >"$tree/usr/share/zsh/vendor-completions/_moim"
"$moim" completions fish >"$tree/usr/share/fish/vendor_completions.d/moim.fish"
install -D -m 644 LICENSE-MIT "$tree/usr/share/doc/moim/copyright"
[ $# -lt 2 ] || install -m 644 "$2"/* "$tree/usr/share/doc/moim/"
# A node that was only installed and started serves its own machine alone. The file is the same in each version, because dpkg asks
# about each change of a file that its owner has edited.
cat >"$tree/etc/moim/moim.toml" <<'SETTINGS'
# This node serves its own machine alone and believes each client who it is. For others, change client and auth.
# "moim config init" shows all settings with their defaults.
client = "127.0.0.1:3000"
auth = "open"
SETTINGS
echo /etc/moim/moim.toml >"$tree/DEBIAN/conffiles"

# dpkg-shlibdeps names the packages of the libraries that the program uses. It wants to run beside a file debian/control.
mkdir "$out/debian"
touch "$out/debian/control"
depends=$(cd "$out" && dpkg-shlibdeps -O tree/usr/bin/moim 2>/dev/null | sed "s/^shlibs:Depends=//")
rm -r "$out/debian"
size=$(du --summarize --apparent-size --block-size=1K "$tree" | cut -f 1)
# dpkg orders 1.0~rc.1 before 1.0, but 1.0-rc.1 after it.
sed -e "s/@VERSION@/${version/-/\~}/; s/@ARCHITECTURE@/$architecture/; s/@SIZE@/$size/; s/@DEPENDS@/$depends/" \
  "$files/debian/control" >"$tree/DEBIAN/control"
install "$files"/debian/{postinst,prerm,postrm} "$tree/DEBIAN/"
dpkg-deb --root-owner-group --build "$tree" "$out/moim_${version}_$architecture.deb" >/dev/null
rm -r "$tree"

(cd "$out" && sha256sum -- * >SHA256SUMS)
ls -sh "$out"

#!/usr/bin/env bash
# Installs Debian packages, and leaves their services stopped and disabled. The tests start their own servers, while a package's
# service would listen on public ports from now on. setup.sh runs this as root.
#
#   scripts/apt-install.sh PACKAGE…
set -uo pipefail
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1

enabled_services() {
  local units
  for units in 'multi-user.target.wants/*.service' 'sockets.target.wants/*.socket'; do
    compgen -G "/etc/systemd/system/$units" | sed 's|.*/||'
  done
}
enabled_before=$(enabled_services)
temporary_policy=

clean_up() {
  rm -f "$temporary_policy"
  command -v systemctl >/dev/null || return 0
  enabled_services | grep -vxF "$enabled_before" | xargs -r systemctl --quiet disable
}
trap clean_up EXIT

# policy-rc.d tells packages whether they may start a service, and 101 means no. A machine's own policy stays in force.
# No trap runs after kill -9, so this policy applies only while it is locked. Otherwise it removes itself and allows the start.
POLICY_FILE=/usr/sbin/policy-rc.d
POLICY="#!/bin/sh
flock --nonblock $POLICY_FILE rm $POLICY_FILE || exit 101"
if [ ! -e "$POLICY_FILE" ] || [ "$(cat "$POLICY_FILE")" = "$POLICY" ]; then
  temporary_policy=$POLICY_FILE
  echo "$POLICY" >"$POLICY_FILE" && exec 9<"$POLICY_FILE" && flock --shared 9 && chmod 755 "$POLICY_FILE" || exit
fi

apt_install() {
  apt-get install -qq --no-install-recommends --no-remove -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold "$@" >/dev/null
}
apt_install "$@" && exit
# One package with a conflict fails the whole list, so each is installed alone.
status=0
for package; do apt_install "$package" || status=1; done
[ "$status" = 0 ]

#!/usr/bin/env bash
# Runs each kind of load on three nodes on loopback, for the profile-guided optimisation of scripts/build-dist.sh. The nodes of an
# instrumented program write their profiles into FOLDER when they stop.
#
#   scripts/train.sh PROGRAM FOLDER
#
#   MOIM_TRAINING_PORT=7500  the --port of the `moim dev` that is profiled
set -euo pipefail
if [ $# != 2 ]; then
  sed -n '/^set /q; 2,$s/^# \{0,1\}//p' "$0"
  case ${1-} in -h | --help) exit 0 ;; *) exit 2 ;; esac
fi
moim=$1 folder=$2 port=${MOIM_TRAINING_PORT:-7500}
# The nodes would take the caller's variables as settings.
for variable in "${!MOIM_@}"; do unset "$variable"; done
export LLVM_PROFILE_FILE=/dev/null

mkdir -p "$folder"
# The secret makes the nodes use TLS, as in production.
(umask 077 && "$moim" token secret >"$folder/secret")
: >"$folder/dev.log"
LLVM_PROFILE_FILE=$folder/%p.profraw MOIM_CLUSTER_SECRET_FILE=$folder/secret "$moim" dev --port "$port" </dev/null >>"$folder/dev.log" &
cluster=$!
trap 'kill "$cluster" 2>/dev/null; wait "$cluster"' EXIT
until grep -q "are ready" "$folder/dev.log"; do
  kill -0 "$cluster" 2>/dev/null || { echo "train.sh: moim dev did not start. MOIM_TRAINING_PORT sets its port" >&2; exit 1; }
  sleep 0.1
done

urls=http://127.0.0.1:$((port + 1)),http://127.0.0.1:$((port + 2)),http://127.0.0.1:$((port + 3))
bench() { "$moim" bench "$@" --url "$urls" >/dev/null; }
# Each load fits into a hard limit of 1,024 open files, of which a node reserves half for itself.
for _ in 1 2 3 4; do bench connect --sockets 500 --rate 200; done
bench storm --sockets 400 --rounds 5 --message
bench rooms --seconds 15
bench fanout --sockets 30 --rate 100 --seconds 20
bench fanout --sockets 10 --rate 1000 --seconds 10
bench fanout --sockets 300 --rate 100 --seconds 5

#!/usr/bin/env bash
# Runs the steps of a test run, some of them in parallel, and records those that fail. test.sh sources this file. The records are files
# in the directory $work, because parallel steps run in subshells.
# shellcheck disable=SC2154 # test.sh sets $work.

# The run passes only if the file "passing" is still there at its end. Unlike a write, its removal also works on a full disk.
record_failure() {
  rm -f "$work/passing"
  echo "$*" >>"$work/failed"
}

# Runs a command, prints how long it took, and records it if it fails.
step() {
  local begun=$SECONDS status=0
  echo "== $*"
  "$@" || { status=1; record_failure "$*"; echo "== FAILED: $*"; }
  echo "== $((SECONDS - begun)) s: $*"
  return "$status"
}

# A step that prints its output only when it has ended, so that it does not mix with that of a parallel step.
buffered_step() {
  local output
  output=$(mktemp "$work/output.XXXXXX") || exit
  step "$@" >"$output" 2>&1
  cat "$output"
  rm "$output"
}

# Prints the output of the buffered steps that were interrupted, which shows where a run has hung.
print_unfinished_steps() { find "$work" -name 'output.*' -exec cat {} +; }

# Runs two functions at once. Their steps record their own failures, so a function itself fails only if it ends early. They form a
# pipeline without data, because jobs started with & would ignore Ctrl-C.
in_parallel() {
  # shellcheck disable=SC2260 # Nothing is meant to go through the pipe.
  { "$1" >&3 3>&- | "$2" 3>&-; } 3>&1 || record_failure "$1 or $2 ended early"
}

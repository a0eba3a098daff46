#!/usr/bin/env bash
# Finds faults in the JavaScript and in the shell scripts, as clippy does in the Rust. Needs `npm ci` in tests/clients.
#
#   scripts/lint.sh [shell|javascript]      # both unless one is named
set -euo pipefail
cd "$(dirname "$0")/.."

PATH="$PWD/tests/clients/node_modules/.bin:$PATH"

failed=0
if [ "${1-}" != javascript ]; then
  command -v shellcheck >/dev/null || {
    echo "lint.sh: missing: shellcheck. On Debian: apt-get install shellcheck" >&2
    exit 2
  }
  # A shell script is known by its first line, because some have no name that ends in .sh.
  git grep -lzE --no-index --exclude-standard '^#!.*\b(ba)?sh\b' | xargs -0 shellcheck || failed=1
fi
if [ "${1-}" != shell ]; then
  eslint --config tests/clients/eslint.config.mjs tests src/chat src/web src/workers src/examples || failed=1
  for project in src/chat src/web src/web/dashboard src/workers/npm src/examples; do tsc --project "$project/jsconfig.json" || failed=1; done
fi
exit "$failed"

#!/usr/bin/env bash
# Lints the JavaScript and the shell scripts, and checks the JavaScript's formatting. Needs `npm ci` in tests/clients.
#
#   scripts/lint.sh [shell|javascript]      # both unless one is named
#   scripts/lint.sh format                  # formats the JavaScript, except for the files in .prettierignore
set -euo pipefail
cd "$(dirname "$0")/.."

PATH="$PWD/tests/clients/node_modules/.bin:$PATH"

javascript_dirs=(tests src/chat src/web src/workers src/examples)
run_prettier() { prettier --log-level warn "$@" "${javascript_dirs[@]/%//**/*.?(c|m)js}"; }

if [ "${1-}" = format ]; then
  run_prettier --write
  exit
fi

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
  eslint --config tests/clients/eslint.config.mjs "${javascript_dirs[@]}" || failed=1
  run_prettier --check || {
    echo "lint.sh: to format the JavaScript, run: scripts/lint.sh format" >&2
    failed=1
  }
  for project in src/chat src/web src/web/dashboard src/workers/npm src/examples; do tsc --project "$project/jsconfig.json" || failed=1; done
fi
exit "$failed"

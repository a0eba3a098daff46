#!/usr/bin/env bash
# Lists the tests, and selects those of an area of tests/areas.txt. test.sh sources this file from the project's root.

AREAS=tests/areas.txt

# Prints each area with its description.
describe_areas() { awk -F': ' '/^[a-z]/ { printf "  %-13s %s\n", $1, $2 }' "$AREAS"; }

is_area() { [[ $1 =~ ^[a-z]+$ ]] && grep -q "^$1:" "$AREAS"; }

# Prints the programs that the tests of the area $1 need.
programs_of_area() { sed -n "/^$1:/,/^[a-z]/s/^ *needs: //p" "$AREAS" | xargs; }

# Prints the name of each test, in the form of the patterns. The Rust tests must be built with the profile $1.
list_tests() {
  CARGO_TERM_QUIET=false CARGO_TERM_VERBOSE=false cargo test --tests --locked --profile "$1" --color never -- --list 2>&1 | awk '
    $1 == "Running" {
      program = $NF
      sub(/.*\//, "", program)
      sub(/-[^-]*$/, "", program)
      if (program == "moim_raft") program = "raft"
      if (program == "moim") program = "lib"
    }
    sub(/: test$/, "") { print program "/" $0 }' || return
  echo doc/all
  find tests/clients \( -name node_modules -o -name nightly \) -prune -o -name '*.test.mjs' -print |
    sed 's|^tests/||; s|\.test\.mjs$||' | sort
}

# Prints "NAME REASON" for each ignored Rust test. Only a run shows the reasons, so this runs just the tests that it will ignore.
# Takes the argument of list_tests.
list_ignored_tests() {
  local names
  names=$(cargo test --tests --locked --profile "$1" --quiet -- --list --ignored | sed -n 's/: test$//p') || return
  [ -n "$names" ] || return 0
  # shellcheck disable=SC2086 # The names are words.
  cargo test --tests --locked --profile "$1" --quiet -- --format pretty --color never --exact $names |
    sed -nE 's/^test ([^ ]+) .*\.\.\. ignored,? ?/\1 /p'
}

# Reads the names of all tests, and prints those of the area $1, or all without an area. Fails if a test is in no area, or if a
# pattern matches no test.
select_tests() {
  awk -v wanted="${1-}" -v table="$AREAS" '
    function fail(why) { print why | "cat >&2"; failed = 1 }
    FILENAME == table {
      if (/^[a-z]/) is_area[heading = substr($1, 1, length($1) - 1)] = 1
      if (/^[ \t]/ && $1 != "needs:") for (i = 1; i <= NF; i++) {
        area[++count] = heading
        pattern[count] = $i
        regex[count] = "^" $i "(::|$)"
        gsub(/\*/, ".*", regex[count])
      }
      next
    }
    {
      directory = (split($0, path, "/") > 2 && path[1] == "clients") ? path[2] : ""
      has_area = (directory in is_area && directory != "quick")
      is_wanted = (wanted == "" || wanted == directory)
      for (i = 1; i <= count; i++) if ($0 ~ regex[i]) {
        has_test[i] = 1
        if (area[i] != "quick") has_area = 1
        if (area[i] == wanted) is_wanted = 1
      }
      advice = (path[1] == "clients" ? "move it to tests/clients/AREA/" : "add it to " table)
      if (!has_area) fail("the test " $0 " belongs to no area: " advice)
      if (is_wanted) print
    }
    END {
      for (i = 1; i <= count; i++) if (!has_test[i]) fail("the pattern " pattern[i] " matches no test: correct it in " table)
      exit failed
    }' "$AREAS" -
}

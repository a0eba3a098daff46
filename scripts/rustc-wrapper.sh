#!/bin/sh
# Compiles test programs and examples without optimisation, which would cost more time than it saves. They still link the optimised
# libraries. A Cargo profile cannot tell the targets of a package apart, so test.sh sets this file as RUSTC_WORKSPACE_WRAPPER.
case " $* " in
  *" --test "* | *" src/examples/"* | *" tests/library/"*) exec "$@" -C opt-level=0 ;;
  *) exec "$@" ;;
esac

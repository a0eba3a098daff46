#!/bin/sh
# Runs rustdoc with JSON output, which is unstable. If cargo itself saw RUSTC_BOOTSTRAP, it would rebuild the dependencies.
RUSTC_BOOTSTRAP=1 exec rustdoc -Z unstable-options --output-format json --document-hidden-items --cap-lints allow "$@"

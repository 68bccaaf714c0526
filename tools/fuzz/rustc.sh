#!/bin/sh
# The RUSTC_WORKSPACE_WRAPPER of `cargo xtask fuzz`. It adds libFuzzer's coverage counters to our crates that have a parser.
# Cargo keeps what a wrapper compiles beside the ordinary build, and shares the third-party crates between the two.
# It does not notice a change of this file: delete the target directory after one.

case "$CARGO_CRATE_NAME" in
  '' | build_script_build | scp_api | scp_cipher | scp_backend | scp_mutant | scp_sandbox) exec "$@" ;;
  # The parsers of users' files do the most work for each input.
  scp_formats) set -- "$@" -Copt-level=1 ;;
esac

# Link-time optimization loses the counters' symbols.
exec "$@" -Clto=off -Cpasses=sancov-module \
  -Cllvm-args=-sanitizer-coverage-level=4 \
  -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
  -Cllvm-args=-sanitizer-coverage-pc-table \
  -Cllvm-args=-sanitizer-coverage-trace-compares

//! Tests the built binary. Named like `scp-node`'s test, so that `--workspace --test scpd` builds the binary for both.

use std::process::Command;

#[test]
fn the_program_contains_the_console() {
    let output = Command::new(env!("CARGO_BIN_EXE_scpd")).arg("licenses").output().expect("scpd starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains("==== preact "), "{output:?}");
}

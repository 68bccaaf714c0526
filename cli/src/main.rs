//! Entry point of `scpctl`. The implementation is in `lib.rs`.

use std::process::ExitCode;

fn main() -> ExitCode {
    ExitCode::from(scp_cli::main())
}

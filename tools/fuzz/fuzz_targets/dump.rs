//! The SQL of a database dump.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| scp_cli::fuzz::dump(bytes));

//! Fuzzes a Raft log segment on disk, with arbitrary damage.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| scp_raft::fuzz::segment(bytes));

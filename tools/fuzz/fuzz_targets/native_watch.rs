//! Fuzzes the watch frames of the binary API (native lane): client requests and node messages.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| scp_api::native::fuzz::watch_frame(bytes));

//! Fuzzes a state snapshot, as received from a peer or read from disk.
#![no_main]

use libfuzzer_sys::fuzz_target;
use scp_state::State;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(state) = State::from_bytes(bytes) {
        assert_eq!(State::from_bytes(&state.to_bytes()), Ok(state));
    }
});

//! Fuzzes the join token that an operator pastes: it is rejected, or survives a round trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use scp_mesh::token::JoinToken;

fuzz_target!(|text: &str| {
    if let Ok(token) = text.parse::<JoinToken>() {
        assert_eq!(token.to_string().parse::<JoinToken>(), Ok(token));
    }
});

//! Entry points for `tools/fuzz`. Each returns whether it has accepted its input.

use futures::FutureExt;

use crate::wire::{self, PREAMBLE_BYTES, Preamble};

/// The version in the header of a frame.
pub const VERSION: u16 = wire::VERSION;

/// Decodes a peer's bytes as a request, a response and a hello.
pub fn stream(bytes: &[u8]) -> bool {
    const LIMIT: usize = 1 << 20;

    let is_request = bytes.split_first_chunk::<PREAMBLE_BYTES>().is_some_and(|(preamble, mut rest)| {
        if let Ok(preamble) = Preamble::decode(*preamble) {
            let again = Preamble::decode(preamble.encode()).expect("what was read can be written");
            assert_eq!(again, preamble);
        }
        wire::read_frame(&mut rest, LIMIT).now_or_never().expect("a slice never waits").is_ok()
    });

    let response = wire::read_answer(&mut &bytes[..], LIMIT).now_or_never().expect("a slice never waits");
    let hello = scp_codec::decode::<wire::Hello>(VERSION, bytes, wire::HELLO_BYTES_MAX);
    is_request || response.is_ok() || hello.is_ok()
}

/// Decodes a message of the gossip lane, and what an ambassador says about a member.
pub fn gossip(bytes: &[u8]) -> bool {
    crate::gossip::is_message(bytes)
}

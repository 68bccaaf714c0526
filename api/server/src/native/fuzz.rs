//! The binary API's entry points for `tools/fuzz`. They add the frames' checksums, which a fuzzer cannot guess.

use super::{Hello, Purpose, VERSION};

fn framed(payload: &[u8]) -> Vec<u8> {
    scp_codec::frame(VERSION, payload).expect("a fuzzer's input is short")
}

/// Decodes a watch frame of either direction, and dispatches a node's message as the client would.
/// Returns whether it is one.
pub fn watch_frame(payload: &[u8]) -> bool {
    super::watch::read_any(&framed(payload))
}

/// What a client sends on a stream of requests, and on a stream of watches, if `payload` is its only message.
pub fn streams(token: &str, payload: &[u8]) -> [Vec<u8>; 2] {
    [Purpose::Ask, Purpose::Watch].map(|purpose| {
        let hello = scp_codec::encode(VERSION, &Hello { token: token.to_owned(), purpose });
        [hello.expect("a token is short"), framed(payload)].concat()
    })
}

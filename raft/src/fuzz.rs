//! Entry points for the fuzz targets: decoders that are otherwise private. Compiled for fuzzing only.

use bytes::Bytes;

use crate::wire;

pub use crate::log::fuzz::segment;

/// Decodes `bytes` as a peer message, which must fail or yield a message that can be encoded again.
pub fn message(bytes: &[u8]) {
    if let Ok(request) = wire::decode_request(&Bytes::copy_from_slice(bytes)) {
        wire::encode_request(&request).expect("what was read can be written");
    }
    if let Ok(response) = wire::decode_response(bytes) {
        wire::encode_response(&response).expect("what was read can be written");
    }
}

//! Serialisation and framing: the only codec for the Raft log, snapshots and mesh messages.
//!
//! ```text
//! frame:  | version u16 | length u32 | crc32c u32 | payload (bincode, little endian, varint) |
//!         |<------------ HEADER_BYTES ----------->|<------------- length -------------------->|
//! ```
//!
//! # Guarantees
//! - [`decode`] never panics, never allocates more than [`PAYLOAD_BYTES_MAX`] on behalf of a length
//!   that the input merely claims, and consumes exactly one frame.
//! - The checksum covers version, length and payload: a flipped bit anywhere is an error.
//!
//! # Caveats
//! - bincode is not self-describing: field order is the format. A released type gains fields through [`Since`]; any other
//!   change to it needs a new frame version and a decoder for the old one.

mod level;
mod since;

use std::collections::VecDeque;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use self::{
    level::{VariantLevel, level_of},
    since::Since,
};

/// Size of the frame header: version, length and checksum.
pub const HEADER_BYTES: usize = 10;

/// Size of the version prefix that [`to_versioned`] writes before a payload.
pub const VERSION_BYTES: usize = 2;

/// The largest payload of one frame. Snapshots and images travel as many frames; the largest single
/// value is a Raft append batch, bounded to a quarter of this by its sender.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 20;

/// Initial buffer size for a value of unknown size. Most commands fit.
pub const ROOM_BYTES: usize = 502;

/// An error in decoding a frame or encoding a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input is shorter than the header announces: the tail is torn, or more data will follow.
    #[error("frame is cut short: {have} bytes of {need}")]
    Incomplete {
        /// Number of bytes available.
        have: usize,
        /// Number of bytes that the complete frame needs.
        need: usize,
    },
    /// The frame announces more than the reader accepts.
    #[error("frame of {length} bytes exceeds the limit of {limit}")]
    TooLong {
        /// Announced payload length.
        length: usize,
        /// Maximum length that the reader accepts.
        limit: usize,
    },
    /// The checksum does not match: the bytes are damaged.
    #[error("frame is damaged: its checksum does not match")]
    Checksum,
    /// The version is not one that this reader knows.
    #[error("frame version {found} is not supported, expected {expected}")]
    Version {
        /// Version in the frame.
        found: u16,
        /// Version that the reader knows.
        expected: u16,
    },
    /// The checksum is right but the payload is not a value of the type.
    #[error("payload is malformed: {0}")]
    Malformed(String),
    /// Bytes follow the value inside its frame.
    #[error("{0} bytes follow the value inside its frame")]
    Trailing(usize),
}

/// A frame header, which describes the payload after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// Format version of the payload.
    pub version: u16,
    /// Payload length in bytes.
    pub length: usize,
    crc: u32,
}

impl Header {
    /// Reads a header and refuses a payload longer than `limit` before anything is allocated for it.
    pub fn parse(bytes: &[u8], limit: usize) -> Result<Self, CodecError> {
        let Some(head) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(CodecError::Incomplete { have: bytes.len(), need: HEADER_BYTES });
        };

        let [v0, v1, l0, l1, l2, l3, c0, c1, c2, c3] = *head;
        let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        let limit = limit.min(PAYLOAD_BYTES_MAX);
        if length > limit {
            return Err(CodecError::TooLong { length, limit });
        }

        Ok(Self { version: u16::from_le_bytes([v0, v1]), length, crc: u32::from_le_bytes([c0, c1, c2, c3]) })
    }

    /// Checks `payload` against the header's checksum.
    pub fn verify(&self, payload: &[u8]) -> Result<(), CodecError> {
        let length = u32::try_from(payload.len()).map_err(|_| CodecError::Checksum)?;
        if checksum(self.version, length, payload) == self.crc { Ok(()) } else { Err(CodecError::Checksum) }
    }
}

fn checksum(version: u16, length: u32, payload: &[u8]) -> u32 {
    let mut head = [0u8; 6];
    head[..2].copy_from_slice(&version.to_le_bytes());
    head[2..].copy_from_slice(&length.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&head), payload)
}

/// Builds the frame header for a payload that is sent or written separately, unchanged.
pub fn header(version: u16, payload: &[u8]) -> Result<[u8; HEADER_BYTES], CodecError> {
    let length = match u32::try_from(payload.len()) {
        Ok(length) if payload.len() <= PAYLOAD_BYTES_MAX => length,
        Ok(_) | Err(_) => {
            return Err(CodecError::TooLong { length: payload.len(), limit: PAYLOAD_BYTES_MAX });
        }
    };

    let mut head = [0; HEADER_BYTES];
    head[..2].copy_from_slice(&version.to_le_bytes());
    head[2..6].copy_from_slice(&length.to_le_bytes());
    head[6..].copy_from_slice(&checksum(version, length, payload).to_le_bytes());
    Ok(head)
}

/// Wraps bytes in a frame.
pub fn frame(version: u16, payload: &[u8]) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::with_capacity(HEADER_BYTES + payload.len());
    out.extend_from_slice(&header(version, payload)?);
    out.extend_from_slice(payload);
    Ok(out)
}

/// Takes one frame off the front of `bytes`: its version, its payload, and what follows it.
pub fn unframe(bytes: &[u8], limit: usize) -> Result<(u16, &[u8], &[u8]), CodecError> {
    let header = Header::parse(bytes, limit)?;
    let need = HEADER_BYTES + header.length;
    if bytes.len() < need {
        return Err(CodecError::Incomplete { have: bytes.len(), need });
    }

    let (payload, rest) = bytes[HEADER_BYTES..].split_at(header.length);
    header.verify(payload)?;
    Ok((header.version, payload, rest))
}

/// Encodes a value without a frame, for embedding in a format that has its own framing.
pub fn to_payload<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::with_capacity(ROOM_BYTES);
    append_payload(&mut out, value)?;
    Ok(out)
}

/// Reads a payload made by [`to_payload`]; bytes behind the value are an error.
pub fn from_payload<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Result<T, CodecError> {
    let (decoded, _) = since::with_trailer(VecDeque::new(), || decode_prefix(payload));
    let (value, used) = decoded?;
    if used == payload.len() { Ok(value) } else { since::decode_with_trailer(payload, used) }
}

/// Decodes the value at the start of `bytes`, and returns it with its encoded length.
fn decode_prefix<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, usize), CodecError> {
    let config = bincode::config::standard().with_limit::<PAYLOAD_BYTES_MAX>();
    bincode::serde::borrow_decode_from_slice(bytes, config)
        .map_err(|error| CodecError::Malformed(error.to_string()))
}

/// Encodes a value after its version (u16, little endian), for embedding in a format that has its own length
/// and checksum. `room` is the caller's estimate of the size in bytes.
pub fn to_versioned<T: Serialize>(version: u16, value: &T, room: usize) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::with_capacity(VERSION_BYTES + room);
    out.extend_from_slice(&version.to_le_bytes());
    append_payload(&mut out, value)?;
    Ok(out)
}

/// Decodes the output of [`to_versioned`]. Another version or trailing bytes are an error.
pub fn from_versioned<'a, T: Deserialize<'a>>(version: u16, bytes: &'a [u8]) -> Result<T, CodecError> {
    let (found, payload) = split_version(bytes)?;
    if found != version {
        return Err(CodecError::Version { found, expected: version });
    }
    from_payload(payload)
}

/// Splits the output of [`to_versioned`] into version and payload.
pub fn split_version(bytes: &[u8]) -> Result<(u16, &[u8]), CodecError> {
    let Some((version, payload)) = bytes.split_first_chunk::<VERSION_BYTES>() else {
        return Err(CodecError::Incomplete { have: bytes.len(), need: VERSION_BYTES });
    };
    Ok((u16::from_le_bytes(*version), payload))
}

/// Appends a value's payload to `out`.
pub fn append_payload<T: Serialize>(out: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
    let (encoded, added) = since::with_trailer(VecDeque::new(), || append_value(out, value));
    encoded?;
    if added.is_empty() { Ok(()) } else { append_value(out, &added) }
}

fn append_value<T: Serialize>(out: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
    bincode::serde::encode_into_std_write(value, out, bincode::config::standard())
        .map(drop)
        .map_err(|error| CodecError::Malformed(error.to_string()))
}

/// Encodes a value as one frame.
pub fn encode<T: Serialize>(version: u16, value: &T) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::with_capacity(HEADER_BYTES + ROOM_BYTES);
    out.resize(HEADER_BYTES, 0);
    append_payload(&mut out, value)?;
    close_frame(version, &mut out)?;
    Ok(out)
}

/// Fills in the header of a buffer whose payload follows [`HEADER_BYTES`] reserved bytes. This avoids a copy,
/// which matters for large volumes of data.
pub fn close_frame(version: u16, frame: &mut [u8]) -> Result<(), CodecError> {
    let (head, payload) = frame.split_at_mut(HEADER_BYTES);
    head.copy_from_slice(&header(version, payload)?);
    Ok(())
}

/// Decodes exactly one complete frame of the given version. Any other input is an error.
pub fn decode<T: DeserializeOwned>(version: u16, bytes: &[u8], limit: usize) -> Result<T, CodecError> {
    let (found, payload, rest) = unframe(bytes, limit)?;
    if found != version {
        return Err(CodecError::Version { found, expected: version });
    }
    if !rest.is_empty() {
        return Err(CodecError::Trailing(rest.len()));
    }

    from_payload(payload)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Value = (u64, String, Vec<(bool, Option<i32>)>);

    proptest! {
        #[test]
        fn what_was_encoded_is_decoded(value: Value, version: u16) {
            let bytes = encode(version, &value).expect("small values encode");
            prop_assert_eq!(decode::<Value>(version, &bytes, 1 << 20), Ok(value));
        }

        #[test]
        fn what_has_only_its_version_is_read_by_that_version_alone(value: Value, version: u16, other: u16) {
            let bytes = to_versioned(version, &value, 0).expect("small values encode");
            prop_assert_eq!(from_versioned::<Value>(version, &bytes), Ok(value));
            prop_assert_eq!(from_versioned::<Value>(other, &bytes).is_ok(), other == version);
        }

        #[test]
        fn any_flipped_bit_is_an_error(value: Value, at: prop::sample::Index, bit in 0u8..8) {
            let mut bytes = encode(1, &value).expect("small values encode");
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(decode::<Value>(1, &bytes, 1 << 20).is_err());
        }

        #[test]
        fn a_cut_anywhere_is_an_error(value: Value, at: prop::sample::Index) {
            let bytes = encode(1, &value).expect("small values encode");
            prop_assert!(decode::<Value>(1, &bytes[..at.index(bytes.len())], 1 << 20).is_err());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = decode::<Value>(1, &bytes, 1 << 20);
            let _ = from_payload::<Value>(&bytes);
            let _ = from_versioned::<Value>(1, &bytes);
        }
    }

    #[test]
    fn a_claimed_length_allocates_nothing() {
        let huge = [0xfd, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff];
        assert!(matches!(from_payload::<Vec<u64>>(&huge), Err(CodecError::Malformed(_))));
    }

    #[test]
    fn a_frame_over_the_limit_is_refused_by_its_header() {
        let bytes = frame(1, &[0; 100]).expect("fits");
        assert_eq!(Header::parse(&bytes, 99), Err(CodecError::TooLong { length: 100, limit: 99 }));
    }
}

//! The log's entry points for `tools/fuzz`.

use super::{
    format::{ALIGN, Group, GroupBuilder, HEAD_BYTES, SegmentHead, encode_seal, parse_seal},
    record::{Base, Record},
};

/// Parses `bytes` as a log segment, and returns whether it has records.
pub fn segment(bytes: &[u8]) -> bool {
    let salt = match SegmentHead::decode(bytes) {
        Ok(head) => {
            assert_eq!(SegmentHead::decode(&head.encode()), Ok(head));
            head.salt
        }
        Err(_) => 0,
    };

    let mut rest = bytes.get(HEAD_BYTES..).unwrap_or(bytes);
    let mut has_records = false;
    while let Some(group) = Group::parse(salt, rest) {
        has_records |= group.records().is_some();
        assert!(group.size >= ALIGN, "a group takes space");
        rest = rest.get(group.size..).unwrap_or_default();
    }
    let _ = parse_seal(salt, rest);
    has_records
}

/// Decodes one record. In a segment, the checksums keep nearly all changed records from this decoder.
pub fn record(bytes: &[u8]) -> bool {
    scp_codec::from_payload::<Record>(bytes).is_ok()
}

/// A sealed segment with one group.
pub(crate) fn segment_of(records: &[Record]) -> Vec<u8> {
    let head = SegmentHead { sequence: 1, salt: 0, first_group: 1, size: 1 << 20, base: Base::default() };
    let mut group = GroupBuilder::new();
    records.iter().for_each(|record| group.push(record));
    [head.encode(), group.finish(head.salt, 1), encode_seal(head.salt, 2).to_vec()].concat()
}

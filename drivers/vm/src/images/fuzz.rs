//! The image decoders' entry point for `tools/fuzz`.

use super::{
    detect::{Detected, detect},
    foreign, qcow2,
};

/// Reads `bytes` as the head and the tail of an image, and as its header. Returns whether it has a known signature.
pub fn image(bytes: &[u8]) -> bool {
    let detected = detect(bytes);
    let is_known = !matches!(detected, Detected::Raw);
    if let Detected::Convertible(source) = detected {
        let _ = source.check(bytes);
    }

    for file_bytes in [bytes.len() as u64, u64::MAX] {
        let _ = qcow2::parse(bytes, file_bytes);
        let _ = foreign::vhd_footer_bytes(bytes, file_bytes);
        let _ = foreign::check_iso(bytes, file_bytes);
    }
    is_known
}

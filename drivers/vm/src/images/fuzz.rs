//! Entry points of the fuzz targets for the image decoders.

use super::{detect, foreign, qcow2};

/// Reads `bytes` as the head and the tail of an image, and as its header.
pub fn image(bytes: &[u8]) {
    if let detect::Detected::Convertible(source) = detect::detect(bytes) {
        let _ = source.check(bytes);
    }
    for file_bytes in [bytes.len() as u64, u64::MAX] {
        let _ = qcow2::parse(bytes, file_bytes);
        let _ = (foreign::vhd_footer_bytes(bytes, file_bytes), foreign::check_iso(bytes, file_bytes));
    }
}

//! Entry point for `tools/fuzz`.

/// Returns whether the bytes are an ARP packet.
pub fn arp(bytes: &[u8]) -> bool {
    crate::arp::parse(bytes).is_some()
}

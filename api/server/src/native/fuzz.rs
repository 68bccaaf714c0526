//! Entry point for the fuzz target of watch frames. Compiled for fuzzing only.

/// Decodes a watch frame of either direction, and dispatches a node's message as the client would.
pub fn watch_frame(bytes: &[u8]) {
    super::watch::read_any(bytes);
}

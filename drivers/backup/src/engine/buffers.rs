//! Reuses the buffers of a reader's segments.
//!
//! Reads rotate through the blocking threads, and the allocator keeps freed memory with the thread that allocated it. With a new
//! buffer for each read, every one of those threads would retain a segment or two.

use std::{
    io,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use scp_host::lock;

use super::SEGMENT_BYTES;

/// Maximum number of idle buffers, which covers the reads of one stream and its consumer.
const IDLE_MAX: usize = 6;

#[derive(Clone, Default)]
pub(super) struct Buffers(Arc<Mutex<Vec<Vec<u8>>>>);

/// A buffer that returns to its pool on drop.
struct Pooled {
    data: Vec<u8>,
    pool: Buffers,
}

impl Buffers {
    /// Returns `length` bytes. `read` must overwrite all of them, or fail.
    pub(super) fn fill(
        &self,
        length: u64,
        read: impl FnOnce(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<Bytes> {
        let is_segment = length == SEGMENT_BYTES;
        let idle = if is_segment { lock(&self.0).pop() } else { None };
        let mut data = idle.unwrap_or_else(|| vec![0; length as usize]);
        read(&mut data)?;
        Ok(if is_segment {
            Bytes::from_owner(Pooled { data, pool: self.clone() })
        } else {
            Bytes::from(data)
        })
    }
}

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        let mut idle = lock(&self.pool.0);
        if idle.len() < IDLE_MAX {
            idle.push(std::mem::take(&mut self.data));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_only_after_its_last_slice_is_dropped() {
        fn count_use(data: &mut [u8]) -> io::Result<()> {
            data[0] += 1;
            Ok(())
        }
        let buffers = Buffers::default();
        let next = |length: u64| buffers.fill(length, count_use).unwrap();
        let slice = next(SEGMENT_BYTES).slice(..1);
        let second = next(SEGMENT_BYTES);
        assert_eq!((slice[0], second[0]), (1, 1));
        drop(slice);
        assert_eq!(next(2), Bytes::from_static(&[1, 0]));
        assert_eq!(next(SEGMENT_BYTES)[0], 2);
    }
}

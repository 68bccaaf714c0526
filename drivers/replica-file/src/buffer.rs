//! Memory that is aligned for direct I/O.

use std::{
    io,
    ops::{Deref, DerefMut},
};

use tokio::io::{AsyncRead, AsyncReadExt};

const ALIGNMENT: usize = 4096;

/// Bytes that start at a page boundary. They stay at their address when the buffer is moved.
#[derive(Default)]
pub struct Buffer {
    memory: Vec<u8>,
    start: usize,
}

impl Buffer {
    pub fn zeroed(bytes: usize) -> Self {
        let mut memory = vec![0; bytes + ALIGNMENT - 1];
        let start = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        memory.truncate(start + bytes);
        Self { memory, start }
    }

    /// An empty buffer that can grow to `bytes` without moving.
    fn with_capacity(bytes: usize) -> Self {
        let mut memory = Vec::<u8>::with_capacity(bytes + ALIGNMENT - 1);
        let start = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        memory.resize(start, 0);
        Self { memory, start }
    }

    /// Reads exactly `bytes` bytes, into memory that is not cleared first.
    pub async fn read_from(from: impl AsyncRead + Unpin, bytes: usize) -> io::Result<Self> {
        let mut buffer = Self::with_capacity(bytes);
        let mut from = from.take(bytes as u64);
        while buffer.len() < bytes {
            if from.read_buf(&mut buffer.memory).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }

        Ok(buffer)
    }
}

impl From<&[u8]> for Buffer {
    fn from(bytes: &[u8]) -> Self {
        let mut buffer = Self::with_capacity(bytes.len());
        buffer.memory.extend_from_slice(bytes);
        buffer
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }
}

impl std::fmt::Debug for Buffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.len())
    }
}

//! Single files from a backup: the job that reads them, the stream that carries them, and the client's side.
//!
//! ```text
//! target ─▶ restic ─▶ FUSE view of the disks ─▶ debugfs | ntfscat ─▶ job ─▶ its node ─▶ the API's node ─▶ client
//!                                               └──────── sandbox ─────┘
//! ```
//! A file system can take over the tool that parses it. The job therefore gets only the disks that its user may export, and neither
//! the node nor the client trusts its output. A stream that lacks the record `end` has failed.

mod disks;
mod ext4;
#[doc(hidden)]
pub mod fuzz;
pub mod job;
mod ntfs;
pub mod receive;
pub mod shares;
mod tools;
mod tree;

use std::io;

use scp_client::v1::FileRecord;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// Maximum size of a line, and of the data after it.
const FRAME_BYTES_MAX: usize = 256 << 10;

/// One message of the file stream: a record, and the file data that follows it.
pub struct Frame {
    pub record: FileRecord,
    pub data: Vec<u8>,
}

impl From<FileRecord> for Frame {
    fn from(record: FileRecord) -> Self {
        Self { record, data: Vec::new() }
    }
}

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = serde_json::to_vec(&self.record).expect("records are plain data");
        bytes.push(b'\n');
        bytes.extend_from_slice(&self.data);
        bytes
    }

    /// Reads a frame. The end of the input is an error.
    pub async fn read(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Self> {
        let mut line = Vec::new();
        (&mut *input).take(FRAME_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
        if !line.ends_with(b"\n") {
            return Err(io::Error::other("the stream of files ended early"));
        }

        let record: FileRecord = serde_json::from_slice(&line)?;
        let length = if let FileRecord::Data { bytes } = record { bytes } else { 0 };
        if length > FRAME_BYTES_MAX {
            return Err(io::Error::other("a record is too large"));
        }

        let mut data = vec![0; length];
        input.read_exact(&mut data).await?;
        Ok(Self { record, data })
    }
}

/// Turns `C:\Users` or `Users\ana` into a path with slashes and without a drive. `None` if it is not a
/// Windows path.
pub fn from_windows(path: &str) -> Option<String> {
    let rest = path.strip_prefix(|c: char| c.is_ascii_alphabetic()).and_then(|rest| rest.strip_prefix(':'));
    match rest {
        Some(rest) => Some(rest.replace('\\', "/")),
        None if path.contains('\\') && !path.contains('/') => Some(path.replace('\\', "/")),
        None => None,
    }
}

//! A segment: a file with up to an hour of the lines that one node, its *origin*, has logged. **This is a stored format.**
//!
//! ```text
//! ORIGIN-ID-FIRST_US-LAST_US-LINES.STAGE      the name; an open segment's does not know its lines yet
//! | header | payload | header | payload | …   the blocks
//! ```
//! A payload is [records](super::record), compressed with zstd and then encrypted with the project's key. Headers are not encrypted,
//! so a node without the key can copy and delete segments. A torn or damaged header ends the file.

use std::{
    fmt,
    fs::File,
    io::{self, BufReader, Read},
    os::unix::fs::FileExt,
    path::Path,
    str::FromStr,
};

use scp_host::keys::{Keyring, Locked};
use scp_model::{
    NodeId, ProjectId, ResourceId,
    app::order::LogLine,
    encryption::keys::{KeyName, Wrapped},
};
use serde::{Deserialize, Serialize};

use super::record;

/// A block is full at this size of its records. Larger ones compress little better, and a search holds one in memory.
const BLOCK_BYTES: usize = 512 << 10;
/// No header describes a larger block: a full one, with one more line of any length that a spool can hold.
const BLOCK_BYTES_MAX: u32 = 8 << 20;
const HEADER_BYTES: usize = 52;
const ZSTD_LEVEL: i32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// Its origin appends a small block each second.
    Open,
    /// It is complete, and has full blocks.
    Packed,
    /// Packed, and without IP addresses.
    Anonymous,
}

impl Stage {
    fn word(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Packed => "packed",
            Self::Anonymous => "anonymous",
        }
    }
}

/// The time range and the number of some lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Span {
    pub first_us: u64,
    pub last_us: u64,
    pub lines: u64,
}

impl Span {
    pub(super) fn join(self, other: Self) -> Self {
        if self.lines == 0 {
            return other;
        }
        let first_us = self.first_us.min(other.first_us);
        let last_us = self.last_us.max(other.last_us);
        Self { first_us, last_us, lines: self.lines + other.lines }
    }
}

/// The name of a segment's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Segment {
    pub origin: NodeId,
    /// When its origin created it, in microseconds. With the origin, it identifies all versions of a segment.
    pub id: u64,
    pub span: Span,
    pub stage: Stage,
}

impl Segment {
    pub(super) fn open(origin: NodeId, id: u64) -> Self {
        Self { origin, id, span: Span::default(), stage: Stage::Open }
    }

    pub(super) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Span { first_us, last_us, lines } = self.span;
        write!(formatter, "{}-{}-{first_us}-{last_us}-{lines}.{}", self.origin.0, self.id, self.stage.word())
    }
}

impl FromStr for Segment {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        let (numbers, word) = name.split_once('.').ok_or(())?;
        let stages = [Stage::Open, Stage::Packed, Stage::Anonymous];
        let stage = stages.into_iter().find(|stage| stage.word() == word).ok_or(())?;

        let numbers =
            numbers.split('-').map(str::parse::<u64>).collect::<Result<Vec<_>, _>>().map_err(drop)?;
        let [origin, id, first_us, last_us, lines] = numbers[..] else { return Err(()) };
        Ok(Self { origin: NodeId(origin), id, span: Span { first_us, last_us, lines }, stage })
    }
}

/// The keys of one owner's blocks.
#[derive(Clone, Copy)]
pub(super) struct Cipher<'a> {
    pub keys: &'a Keyring,
    pub resource: ResourceId,
    /// The project whose key encrypts new blocks. `None` in a city without encryption.
    pub project: Option<ProjectId>,
}

/// A block's header, and the place of its payload.
#[derive(Debug, Clone, Copy)]
pub(super) struct Block {
    offset: u64,
    payload_bytes: u32,
    record_bytes: u32,
    pub span: Span,
    /// The project whose key opens it.
    pub project: Option<ProjectId>,
    checksum: u32,
}

impl Block {
    fn header(&self) -> Vec<u8> {
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.extend(self.payload_bytes.to_le_bytes());
        header.extend(self.record_bytes.to_le_bytes());
        header.extend((self.span.lines as u32).to_le_bytes());
        header.extend(self.span.first_us.to_le_bytes());
        header.extend(self.span.last_us.to_le_bytes());
        header.extend(self.project.map_or(0, |project| project.0.as_u128()).to_le_bytes());
        header.extend(self.checksum.to_le_bytes());
        header.extend(crc32c::crc32c(&header).to_le_bytes());
        header
    }

    fn parse(header: &[u8], offset: u64) -> Option<Self> {
        fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
            rest.split_off(..N)?.try_into().ok()
        }

        let (mut rest, header_checksum) = header.split_last_chunk::<4>()?;
        if crc32c::crc32c(rest) != u32::from_le_bytes(*header_checksum) {
            return None;
        }

        let payload_bytes = u32::from_le_bytes(take(&mut rest)?);
        let record_bytes = u32::from_le_bytes(take(&mut rest)?);
        let lines = u32::from_le_bytes(take(&mut rest)?).into();
        let first_us = u64::from_le_bytes(take(&mut rest)?);
        let last_us = u64::from_le_bytes(take(&mut rest)?);
        let project = u128::from_le_bytes(take(&mut rest)?);
        let checksum = u32::from_le_bytes(take(&mut rest)?);

        let project = (project != 0).then(|| ProjectId::from_u128(project));
        let span = Span { first_us, last_us, lines };
        let block = Self { offset, payload_bytes, record_bytes, span, project, checksum };
        (payload_bytes.max(record_bytes) <= BLOCK_BYTES_MAX).then_some(block)
    }
}

/// Collects the lines of a block.
#[derive(Default)]
pub(super) struct Builder {
    records: Vec<u8>,
    pub span: Span,
}

impl Builder {
    pub fn push(&mut self, line: &LogLine) {
        record::encode(line, &mut self.records);
        self.span = self.span.join(Span { first_us: line.time_us, last_us: line.time_us, lines: 1 });
    }

    pub fn record_bytes(&self) -> usize {
        self.records.len()
    }

    pub fn is_full(&self) -> bool {
        self.records.len() >= BLOCK_BYTES
    }

    /// The block with its header. It fails with [`Locked`] inside the error if the node lacks the key.
    pub fn finish(&self, cipher: Cipher<'_>) -> io::Result<Vec<u8>> {
        let mut payload = zstd::bulk::compress(&self.records, ZSTD_LEVEL)?;
        if let Some(project) = cipher.project {
            let name = KeyName { project, resource: cipher.resource };
            payload = cipher.keys.wrap(name, &payload).map_err(io::Error::other)?.0;
        }

        let block = Block {
            offset: 0,
            payload_bytes: payload.len() as u32,
            record_bytes: self.records.len() as u32,
            span: self.span,
            project: cipher.project,
            checksum: crc32c::crc32c(&payload),
        };
        Ok([block.header(), payload].concat())
    }
}

pub(super) fn is_locked(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Locked>())
}

/// Reads the blocks of a segment.
pub(super) struct Reader {
    file: File,
    /// The complete blocks, in the order of their writing.
    pub blocks: Vec<Block>,
}

impl Reader {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        let mut buffered = BufReader::new(&file);
        let mut blocks = Vec::new();
        let mut header = [0; HEADER_BYTES];
        let mut offset = HEADER_BYTES as u64;

        while offset <= length {
            buffered.read_exact(&mut header)?;
            let Some(block) = Block::parse(&header, offset) else { break };
            let end = offset + u64::from(block.payload_bytes);
            if end > length {
                break;
            }
            blocks.push(block);
            buffered.seek_relative(block.payload_bytes.into())?;
            offset = end + HEADER_BYTES as u64;
        }

        Ok(Self { file, blocks })
    }

    pub fn span(&self) -> Span {
        self.blocks.iter().fold(Span::default(), |span, block| span.join(block.span))
    }

    /// The records of a block, or `None` if it is damaged.
    pub fn records(&self, block: &Block, cipher: Cipher<'_>) -> io::Result<Option<Vec<u8>>> {
        let mut payload = vec![0; block.payload_bytes as usize];
        self.file.read_exact_at(&mut payload, block.offset)?;
        if crc32c::crc32c(&payload) != block.checksum {
            return Ok(None);
        }

        if let Some(project) = block.project {
            let name = KeyName { project, resource: cipher.resource };
            let opened = cipher.keys.open(name, &Wrapped(payload)).map_err(io::Error::other)?;
            let Some(opened) = opened else { return Ok(None) };
            payload = opened;
        }
        Ok(zstd::bulk::decompress(&payload, block.record_bytes as usize).ok())
    }
}

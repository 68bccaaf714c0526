//! The index of the audit files, in sled: which blocks of each file have entries of a user or an object.
//!
//! ```text
//!  key:  part, file name, size, inode, time of change        value: one frame, which repeats its key
//!  Summary     the chain hashes at the file's ends, its oldest time, and where its blocks are
//!  Names       the distinct names of users and objects, in which a search looks for a word
//!  Bucket(n)   for each hash of a name or id: the set of its blocks
//! ```
//! sled evicts from its cache only after many accesses, so the whole index must be small enough for memory. That is why it
//! names blocks instead of entries. The newest file still grows, and is not indexed.
//!
//! # Guarantees
//! The files are authoritative, and the index can only make a search faster.
//! - The entries of a selected block are read from their file and tested, so a collision of hashes adds no result.
//! - The keys of a changed file differ from the stored ones, so stale records are never read.
//! - Every part of a file is stored, even an empty one, and has a checksum. A lost or damaged part therefore never means "no
//!   entries": the search reads that file whole, and the next update rebuilds the index.
//!
//! Verification and signed exports do not use the index.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Metadata},
    io::{self, BufReader},
    ops::Range,
    os::unix::fs::MetadataExt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use scp_backend::audit::{AuditEntry, AuditTerm};
use scp_codec as codec;
use scp_model::{Digest, Timestamp};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    file::{self, Beginning, Record},
    writer,
};

/// Raise it when the values change, or the keys or names of an [`AuditEntry`]. An index of another version is rebuilt.
const VERSION: u16 = 1;
const CACHE_BYTES: u64 = 2 << 20;
/// The number of parts for a file's hashes. One record for each hash would multiply sled's overhead, and one for each file would
/// make every search decode the whole index.
const BUCKETS: u8 = 16;
/// A block of a full file has 64 KiB, which is a few hundred entries.
const BLOCKS_MAX: u64 = 256;

/// A set of blocks of one file, with a bit for each.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Blocks([u64; 4]);

impl Blocks {
    const ALL: Self = Self([u64::MAX; 4]);

    fn insert(&mut self, block: usize) {
        self.0[block / 64] |= 1 << (block % 64);
    }

    fn contains(self, block: usize) -> bool {
        self.0.get(block / 64).is_some_and(|word| word & (1 << (block % 64)) != 0)
    }

    fn union(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }

    fn intersection(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & other.0[word]))
    }
}

/// The blocks for each [`Label::hash`].
type Bucket = BTreeMap<u32, Blocks>;

/// What a search needs to know about an intact file without reading it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Summary {
    pub beginning: Beginning,
    /// The chain hash after the last entry.
    pub end: Digest,
    pub oldest: Timestamp,
    /// Consecutive entries, as positions in the file.
    pub blocks: Vec<Range<u64>>,
}

/// Servers' entries have labels of their own, so that a search without them skips the many reports about a server.
#[derive(Clone, Copy)]
enum Author {
    Person,
    Node,
}

/// What an entry is found by.
#[derive(Clone, Copy)]
enum Label<'a> {
    /// Every entry has this label.
    Any,
    User(&'a str),
    Object(&'a str),
    Name(&'a str),
}

impl Label<'_> {
    fn hash(self, author: Author) -> u32 {
        let (kind, text) = match self {
            Self::Any => (0, ""),
            Self::User(text) => (1, text),
            Self::Object(text) => (2, text),
            Self::Name(text) => (3, text),
        };
        crc32c::crc32c_append(crc32c::crc32c(&[kind, author as u8]), text.as_bytes())
    }
}

fn bucket_of(hash: u32) -> u8 {
    (hash % u32::from(BUCKETS)) as u8
}

#[derive(Clone, Copy)]
enum Part {
    Summary,
    Names,
    Bucket(u8),
}

impl Part {
    /// The first byte of a key. The same part of all files is adjacent, because sled loads neighbouring records together.
    fn prefix(self) -> u8 {
        match self {
            Self::Bucket(number) => number,
            Self::Summary => BUCKETS,
            Self::Names => BUCKETS + 1,
        }
    }
}

/// The records of one version of one file.
struct Records<'a> {
    db: &'a sled::Db,
    stamp: String,
}

impl<'a> Records<'a> {
    fn of(db: &'a sled::Db, path: &Path, about: &Metadata) -> Self {
        let name = path.file_name().unwrap_or_default().display();
        let stamp =
            format!("{name}/{}/{}/{}.{}", about.len(), about.ino(), about.ctime(), about.ctime_nsec());
        Self { db, stamp }
    }

    fn key(&self, part: Part) -> Vec<u8> {
        std::iter::once(part.prefix()).chain(self.stamp.bytes()).collect()
    }

    fn is_stored(&self) -> io::Result<bool> {
        Ok(self.db.contains_key(self.key(Part::Summary))?)
    }

    fn get<T: DeserializeOwned>(&self, part: Part) -> io::Result<T> {
        let key = self.key(part);
        let frame = self.db.get(&key)?.ok_or_else(|| io::Error::other("a record is missing"))?;
        let (own_key, value): (Vec<u8>, T) =
            codec::decode(VERSION, &frame, codec::PAYLOAD_BYTES_MAX).map_err(io::Error::other)?;
        if own_key == key { Ok(value) } else { Err(io::Error::other("a record belongs to another key")) }
    }

    fn put(&self, part: Part, value: &impl Serialize) -> io::Result<()> {
        let key = self.key(part);
        let frame = codec::encode(VERSION, &(&key, value)).map_err(io::Error::other)?;
        self.db.insert(key, frame)?;
        Ok(())
    }

    /// Stores a file's index. `None` marks a damaged file, so that it is not read again at each update.
    fn store(&self, built: Option<FileIndex>) -> io::Result<()> {
        if let Some(built) = &built {
            self.put(Part::Names, &built.names)?;
            for (number, bucket) in (0..BUCKETS).zip(&built.buckets) {
                self.put(Part::Bucket(number), bucket)?;
            }
        }

        // The summary goes last, because it declares the other parts complete.
        self.put(Part::Summary, &built.map(|built| built.summary))?;
        self.db.flush()?;
        Ok(())
    }

    fn select(&self, terms: &[AuditTerm]) -> io::Result<Option<Summary>> {
        if !self.is_stored()? {
            return Ok(None);
        }
        let Some(mut summary) = self.get::<Option<Summary>>(Part::Summary)? else { return Ok(None) };

        let has_nodes = !terms.contains(&AuditTerm::NotByNode);
        let authors: &[Author] = if has_nodes { &[Author::Person, Author::Node] } else { &[Author::Person] };
        let mut selected = Blocks::ALL;
        for term in terms {
            selected = selected.intersection(self.blocks_of(term, authors)?);
        }

        let blocks = summary.blocks.into_iter().enumerate().filter(|(number, _)| selected.contains(*number));
        summary.blocks = blocks.map(|(_, block)| block).collect();
        Ok(Some(summary))
    }

    /// Returns at least all blocks in which an entry of these authors meets the term.
    fn blocks_of(&self, term: &AuditTerm, authors: &[Author]) -> io::Result<Blocks> {
        let names: Vec<String>;
        let labels: Vec<Label<'_>> = match term {
            AuditTerm::NotByNode => vec![Label::Any],
            AuditTerm::User(user) => vec![Label::User(user)],
            AuditTerm::Object(objects) => objects.iter().map(String::as_str).map(Label::Object).collect(),
            AuditTerm::Word(word) => {
                names = self.get(Part::Names)?;
                let containing = names.iter().map(String::as_str).filter(|name| name.contains(word.as_str()));
                containing.map(Label::Name).chain([Label::User(word), Label::Object(word)]).collect()
            }
        };

        let mut hashes: BTreeMap<u8, Vec<u32>> = BTreeMap::new();
        for hash in labels.iter().flat_map(|label| authors.iter().map(|author| label.hash(*author))) {
            hashes.entry(bucket_of(hash)).or_default().push(hash);
        }

        let mut blocks = Blocks::default();
        for (number, hashes) in hashes {
            let bucket: Bucket = self.get(Part::Bucket(number))?;
            blocks = hashes.iter().filter_map(|hash| bucket.get(hash).copied()).fold(blocks, Blocks::union);
        }
        Ok(blocks)
    }
}

/// The index of one file, while it is built.
struct FileIndex {
    summary: Summary,
    names: BTreeSet<String>,
    buckets: Vec<Bucket>,
}

impl FileIndex {
    /// Reads a file entry by entry; `None` unless all of it is intact.
    fn build(opened: File, bytes: u64) -> Option<Self> {
        let mut reader = BufReader::new(opened);
        let (beginning, mut offset) = file::read_frame::<Beginning>(&mut reader)?;
        let summary =
            Summary { beginning, end: beginning.head, oldest: Timestamp(u64::MAX), blocks: Vec::new() };
        let mut built =
            Self { summary, names: BTreeSet::new(), buckets: vec![Bucket::new(); BUCKETS.into()] };

        while offset < bytes {
            let start = offset;
            let end = bytes.min(start + bytes.div_ceil(BLOCKS_MAX));
            while offset < end {
                let (record, size) = file::read_frame::<Record>(&mut reader)?;
                built.add(&record.decode()?);
                offset += size;
            }
            built.summary.blocks.push(start..offset);
        }
        Some(built)
    }

    /// Adds an entry of the block that follows the complete ones.
    fn add(&mut self, entry: &AuditEntry) {
        self.summary.end = entry.hash;
        self.summary.oldest = self.summary.oldest.min(entry.proposal.time);

        let author = if AuditTerm::NotByNode.matches(entry) { Author::Person } else { Author::Node };
        let users = entry.user_keys();
        let objects = entry.object_keys();
        let names = entry.searchable_names();
        let labels = std::iter::once(Label::Any)
            .chain(users.iter().map(String::as_str).map(Label::User))
            .chain(objects.iter().map(String::as_str).map(Label::Object))
            .chain(names.iter().map(String::as_str).map(Label::Name));

        let block = self.summary.blocks.len();
        for hash in labels.map(|label| label.hash(author)) {
            self.buckets[usize::from(bucket_of(hash))].entry(hash).or_default().insert(block);
        }
        self.names.extend(names);
    }
}

/// The index of the audit files in a directory. sled is opened only once there is a file to index.
#[derive(Debug)]
pub struct Index {
    dir: PathBuf,
    db: Mutex<Option<sled::Db>>,
    is_damaged: AtomicBool,
}

impl Index {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, db: Mutex::default(), is_damaged: AtomicBool::default() }
    }

    /// Returns a file's summary with only the blocks in which an entry may meet the terms; `None` if the index cannot tell.
    pub fn select(&self, path: &Path, about: &Metadata, terms: &[AuditTerm]) -> Option<Summary> {
        let db = self.db().clone()?;
        self.noting_damage(|| Records::of(&db, path, about).select(terms)).ok()?
    }

    /// Indexes one file that has no index yet. Returns whether there was one. Blocks.
    pub fn add_next(&self) -> io::Result<bool> {
        if self.is_damaged.load(Ordering::Relaxed) {
            self.delete()?;
        }

        let files = file::all(&self.dir)?;
        for path in files.iter().rev().skip(1) {
            // The file may just have expired.
            let Ok(opened) = File::open(path) else { continue };
            let about = opened.metadata()?;
            // An index that does not open is replaced at once, so that a start after a power cut reports no failure.
            let db =
                self.noting_damage(|| self.open()).or_else(|_| self.delete().and_then(|()| self.open()))?;
            let records = Records::of(&db, path, &about);
            if !self.noting_damage(|| records.is_stored())? {
                writer::has_room(&self.dir)?;
                let built = FileIndex::build(opened, about.len());
                self.noting_damage(|| records.store(built))?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the index if it has records of a file that has expired or changed. Removing only those records would leave their
    /// names in sled's files. Blocks.
    pub fn forget_expired(&self) -> io::Result<()> {
        if !self.path().exists() {
            return Ok(());
        }

        let files = file::all(&self.dir)?;
        let is_current = self.noting_damage(|| {
            let db = self.open()?;
            let key_of =
                |path: &PathBuf| Some(Records::of(&db, path, &fs::metadata(path).ok()?).key(Part::Summary));
            let current: BTreeSet<Vec<u8>> = files.iter().filter_map(key_of).collect();
            let stored = db.scan_prefix([Part::Summary.prefix()]).keys();
            let stored = stored.collect::<sled::Result<Vec<sled::IVec>>>()?;
            Ok(stored.iter().all(|key| current.contains(&key[..])))
        });
        if is_current.unwrap_or(false) { Ok(()) } else { self.delete() }
    }

    fn path(&self) -> PathBuf {
        self.dir.join("index")
    }

    fn db(&self) -> MutexGuard<'_, Option<sled::Db>> {
        self.db.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self) -> io::Result<sled::Db> {
        if let Some(db) = self.db().clone() {
            return Ok(db);
        }

        // Without a periodic flush, sled uses no processor time between updates.
        let config = sled::Config::new().path(self.path()).cache_capacity(CACHE_BYTES).flush_every_ms(None);
        let db = config.open()?;
        *self.db() = Some(db.clone());
        Ok(db)
    }

    fn delete(&self) -> io::Result<()> {
        *self.db() = None;
        self.is_damaged.store(false, Ordering::Relaxed);
        match fs::remove_dir_all(self.path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Uses sled, and schedules a rebuild if that fails. sled panics on some kinds of damage.
    fn noting_damage<T>(&self, access: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let result = catch_unwind(AssertUnwindSafe(access));
        let result = result.unwrap_or_else(|_| Err(io::Error::other("sled has panicked")));
        if let Err(error) = &result
            && !self.is_damaged.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(%error, "the audit log's index cannot be used, and is rebuilt");
        }
        result
    }
}

#[cfg(test)]
mod tests;

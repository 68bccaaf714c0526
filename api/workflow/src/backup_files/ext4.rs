//! Reads ext2, ext3 and ext4 with one debugfs process. Its commands contain only inode numbers, so names need no quoting.
//!
//! debugfs reports a failure only on standard error. It echoes comments, so a random comment marks the end of a command's output.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufRead, BufReader, Write},
    os::unix::{ffi::OsStringExt, fs::FileExt},
    process::ChildStdout,
};

use scp_client::v1::{SavedFile, SavedFileKind, SavedPath, Time};
use scp_model::Timestamp;

use super::{
    tools::{Tool, Tools, field, number},
    tree::{FileSystem, Inode, Stat},
};

const ROOT_INODE: u64 = 2;
/// Offset of the superblock's `s_feature_incompat` field, and that field's flag for a journal that must be replayed.
const FEATURES_OFFSET: u64 = 1024 + 0x60;
const NEEDS_RECOVERY: u8 = 0x4;
const ENCRYPTED_FLAG: u64 = 0x800;
/// The largest ext4 block size, which also bounds inline data and a symlink's target.
const BLOCK_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Ext4 {
    debugfs: Tool,
    output: BufReader<ChildStdout>,
    marker: String,
}

impl Ext4 {
    pub(super) fn open(tools: &Tools, device: &str) -> io::Result<Self> {
        if needs_recovery(tools, device)? {
            let (printed, ended) = tools.text("e2fsck", &["-p", "-E", "journal_only", device])?;
            if !matches!(ended.status.code(), Some(0 | 1)) || needs_recovery(tools, device)? {
                let why = format!("its journal cannot be replayed: {printed:.1000}{}", ended.messages);
                return Err(io::Error::other(why));
            }
        }

        // -c skips the allocation bitmaps, which are spread over the whole disk.
        let mut debugfs = tools.start("debugfs", &["-c", "-f", "-", device])?;
        let output = BufReader::new(debugfs.child.stdout.take().expect("standard output is a pipe"));
        let mut system = Self { debugfs, output, marker: format!("#{}\n", uuid::Uuid::new_v4()) };
        let mut root = Vec::<u8>::new();
        // Detect a failure by empty output. Standard error is never empty for the first command, because
        // debugfs prints its version there.
        let messages = system.exchange(&format!("stat <{ROOT_INODE}>"), &mut root)?;
        if root.is_empty() { Err(io::Error::other(messages)) } else { Ok(system) }
    }

    /// Runs a debugfs command, writes its output to `output`, and returns its error messages.
    fn exchange(&mut self, command: &str, output: &mut dyn Write) -> io::Result<String> {
        let input = self.debugfs.child.stdin.as_mut().expect("standard input is a pipe");
        input.write_all(format!("{command}\n{}", self.marker).as_bytes())?;

        // Skip the command's echo.
        self.output.skip_until(b'\n')?;

        // Hold back the last bytes of each read, because they may be the start of the marker.
        let mut held = Vec::<u8>::new();
        while held != self.marker.as_bytes() {
            let piece = self.output.fill_buf()?;
            let length = piece.len();
            if length == 0 {
                return Err(io::Error::other(format!(
                    "debugfs has ended: {}",
                    self.debugfs.take_messages()?
                )));
            }

            held.extend_from_slice(piece);
            self.output.consume(length);

            let tail = held.split_off(held.len().saturating_sub(self.marker.len()));
            output.write_all(&held)?;
            held = tail;
        }

        self.debugfs.take_messages()
    }

    fn run(&mut self, command: &str, inode: &Inode, output: &mut dyn Write) -> io::Result<()> {
        let messages = self.exchange(&format!("{command} <{}>", inode.number), output)?;
        if messages.is_empty() { Ok(()) } else { Err(io::Error::other(format!("debugfs: {messages}"))) }
    }

    fn read(&mut self, command: &str, inode: &Inode) -> io::Result<Vec<u8>> {
        let mut output = Vec::<u8>::new();
        self.run(command, inode, &mut output)?;
        Ok(output)
    }
}

impl FileSystem for Ext4 {
    fn root(&self) -> Inode {
        Inode { number: ROOT_INODE, path: String::new() }
    }

    fn ignores_case(&self) -> bool {
        false
    }

    fn list(&mut self, directory: &Inode) -> io::Result<Vec<(OsString, Inode)>> {
        parse_listing(&self.read("ls -p", directory)?).ok_or_else(malformed)
    }

    fn stat(&mut self, inode: &Inode) -> io::Result<Stat> {
        let printed = self.read("stat", inode)?;
        let (mut stat, size) = parse_stat(&String::from_utf8_lossy(&printed)).ok_or_else(malformed)?;
        if stat.file.kind == SavedFileKind::Link && stat.obstacle.is_none() {
            let target = match inline_target(&printed, size as usize) {
                Some(target) => target.to_vec(),
                None if size <= BLOCK_BYTES_MAX => self.read("cat", inode)?,
                None => return Err(malformed()),
            };
            stat.file.link = Some(SavedPath::new(&target));
        }

        Ok(stat)
    }

    fn copy(&mut self, file: &Inode, size_bytes: u64, output: &mut dyn Write) -> io::Result<()> {
        if size_bytes > BLOCK_BYTES_MAX {
            return self.run("cat", file, output);
        }
        // Truncate to the file's size, because debugfs pads inline data.
        let mut data = self.read("cat", file)?;
        data.truncate(size_bytes as usize);
        output.write_all(&data)
    }
}

fn needs_recovery(tools: &Tools, device: &str) -> io::Result<bool> {
    let mut features = [0_u8];
    File::open(tools.directory().join(device))?.read_exact_at(&mut features, FEATURES_OFFSET)?;
    Ok(features[0] & NEEDS_RECOVERY != 0)
}

fn malformed() -> io::Error {
    io::Error::other("debugfs printed an invalid inode or directory")
}

/// Each entry is `/INODE/MODE/UID/GID/NAME/SIZE/` and a newline. A name can contain newlines, but no slash.
pub(super) fn parse_listing(printed: &[u8]) -> Option<Vec<(OsString, Inode)>> {
    let fields: Vec<&[u8]> = printed.strip_prefix(b"/")?.split(|byte| *byte == b'/').collect();
    let mut entries = Vec::new();
    for entry in fields.chunks(7) {
        let &[inode, _, _, _, name, _, [b'\n', ..]] = entry else { return None };
        let number: u64 = String::from_utf8_lossy(inode).parse().ok()?;
        if number != 0 && !matches!(name, b"." | b"..") {
            entries.push((OsString::from_vec(name.to_vec()), Inode { number, path: String::new() }));
        }
    }

    Some(entries)
}

/// Parses the output of `stat`, and also returns the inode's size.
pub(super) fn parse_stat(text: &str) -> Option<(Stat, u64)> {
    let size = number(text, "Size:", 10)?;
    let (kind, size_bytes) = match field(text, "Type:")?.split(' ').next()? {
        "regular" => (SavedFileKind::File, size),
        "directory" => (SavedFileKind::Directory, 0),
        "symlink" => (SavedFileKind::Link, 0),
        "bad" => return None,
        _ => (SavedFileKind::Special, 0),
    };

    let modified_at = Some(parse_modified_at(text)?);
    let mode = number(text, "Mode:", 8)? as u32;
    let file = SavedFile { size_bytes, modified_at, ..SavedFile::new(kind, mode) };

    let is_encrypted = number(text, "Flags:", 16)? & ENCRYPTED_FLAG != 0;
    let obstacle = is_encrypted.then_some("the guest has encrypted it");
    Some((Stat { file, obstacle }, size))
}

/// Parses the modification time in the output of `stat`. For a large inode, debugfs prints a second number after the
/// time. It holds the nanoseconds and two more high bits of the seconds.
fn parse_modified_at(text: &str) -> Option<Time> {
    let numbers = field(text, "mtime:")?.split(' ').next()?;
    let extra = number(numbers, ":", 16).unwrap_or(0);
    let low_seconds = number(text, "mtime:", 16)? as i32;

    let high_seconds = (extra & 3) << 32;
    let nanoseconds = extra >> 2;
    let seconds = high_seconds.saturating_add_signed(i64::from(low_seconds));
    Some(Time(Timestamp(seconds * 1000 + nanoseconds / 1_000_000)))
}

/// The target of a link that is stored in its inode, which `cat` cannot read.
pub(super) fn inline_target(printed: &[u8], length: usize) -> Option<&[u8]> {
    let printed = printed.strip_suffix(b"\"\n")?;
    let (before, target) = printed.split_at(printed.len().checked_sub(length)?);
    before.ends_with(b"Fast link dest: \"").then_some(target)
}

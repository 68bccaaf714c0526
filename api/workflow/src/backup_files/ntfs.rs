//! Reads NTFS with the tools of ntfs-3g. They do not replay its log, so the last changes before a backup can be missing.
//!
//! The tools can exit with 0 after a failure. `-f` opens a volume that Windows had mounted, and causes the same warnings in each run;
//! any further message is an error.

use std::{
    ffi::OsString,
    io::{self, Write},
};

use scp_client::v1::{SavedFile, SavedFileKind, Time};

use super::{
    tools::{Ended, Tools, field, number},
    tree::{FileSystem, Inode, Stat},
};

const ROOT_INODE: u64 = 5;
/// First inode of user files. Lower numbers are metadata, such as `$MFT`.
const FIRST_USER_INODE: u64 = 16;
/// Bit of an NTFS reparse tag that is set if the entry is a link to another path.
const NAME_SURROGATE: u64 = 0x2000_0000;

pub(super) struct Ntfs {
    tools: Tools,
    device: String,
    warnings: String,
}

impl Ntfs {
    pub(super) fn open(tools: &Tools, device: &str) -> io::Result<Self> {
        let ended = tools.run("ntfscat", &["-f", device, "$Boot"], &mut io::sink())?;
        if !ended.status.success() {
            return Err(io::Error::other(ended.messages));
        }
        Ok(Self { tools: tools.clone(), device: device.into(), warnings: ended.messages })
    }

    fn check(&self, ended: &Ended) -> io::Result<()> {
        let messages = ended.messages.strip_prefix(self.warnings.as_str()).unwrap_or(&ended.messages).trim();
        match messages {
            "" if ended.status.success() => Ok(()),
            "" => Err(io::Error::other(format!("ntfs-3g: {}", ended.status))),
            _ => Err(io::Error::other(format!("ntfs-3g: {messages}"))),
        }
    }
}

impl FileSystem for Ntfs {
    fn root(&self) -> Inode {
        Inode { number: ROOT_INODE, path: String::new() }
    }

    fn ignores_case(&self) -> bool {
        true
    }

    fn list(&mut self, directory: &Inode) -> io::Result<Vec<(OsString, Inode)>> {
        let path = if directory.path.is_empty() { "/" } else { directory.path.as_str() };
        let (printed, ended) = self.tools.text("ntfsls", &["-fasi", "-p", path, &self.device])?;
        self.check(&ended)?;
        parse_listing(&printed, &directory.path)
            .ok_or_else(|| io::Error::other("ntfsls printed an invalid name"))
    }

    fn stat(&mut self, inode: &Inode) -> io::Result<Stat> {
        let (printed, ended) =
            self.tools.text("ntfsinfo", &["-f", "-i", &inode.number.to_string(), &self.device])?;

        // Check the name: the NTFS journal is not replayed, so a directory entry can point to a record that
        // another file has reused.
        let name = inode.path.rsplit_once('/').map_or(".", |(_, name)| name);
        let is_intact =
            printed.contains(&format!(" '{name}'\n")) && printed.contains("\nEnd of inode reached");
        if is_intact && let Some(stat) = parse_stat(&printed) {
            return Ok(stat);
        }

        self.check(&ended)?;
        Err(io::Error::other("its record is damaged, or was being changed during the backup"))
    }

    fn copy(&mut self, file: &Inode, _: u64, output: &mut dyn Write) -> io::Result<()> {
        let inode = file.number.to_string();
        let ended = self.tools.run("ntfscat", &["-f", "-i", &inode, &self.device], output)?;
        self.check(&ended)
    }
}

pub(super) fn parse_listing(printed: &str, directory: &str) -> Option<Vec<(OsString, Inode)>> {
    let mut entries = Vec::new();
    for line in printed.split_terminator('\n') {
        let (inode, name) = line.trim_start().split_once(' ')?;
        let number: u64 = inode.parse().ok()?;
        if number >= FIRST_USER_INODE && !matches!(name, "." | "..") {
            entries.push((name.into(), Inode { number, path: format!("{directory}/{name}") }));
        }
    }
    Some(entries)
}

pub(super) fn parse_stat(text: &str) -> Option<Stat> {
    let unnamed_attribute = |kind: &str| {
        text.split("\nDumping attribute ")
            .find(|attribute| attribute.starts_with(kind) && !attribute.contains("\tAttribute name:"))
    };

    let standard = unnamed_attribute("$STANDARD_INFORMATION")?;
    let reparse = unnamed_attribute("$REPARSE_POINT");
    let tag = reparse.and_then(|text| number(text, "Reparse tag:", 16)).unwrap_or(0);
    let mut file = if tag & NAME_SURROGATE != 0 {
        SavedFile::new(SavedFileKind::Special, 0o600)
    } else if field(text, "MFT Record Flags:")?.contains("DIRECTORY") {
        SavedFile::new(SavedFileKind::Directory, 0o700)
    } else {
        let size_bytes = number(unnamed_attribute("$DATA")?, "Data size:", 10)?;
        SavedFile { size_bytes, ..SavedFile::new(SavedFileKind::File, 0o600) }
    };
    file.modified_at = Some(parse_time(field(standard, "File Altered Time:")?).unwrap_or_default());

    // Mark a reparse point as unreadable, because ntfscat would print zeros for it.
    let filtered =
        reparse.map(|_| "only Windows can read it: it is deduplicated, system-compressed or a cloud file");
    let encrypted =
        field(standard, "File attributes:")?.contains("ENCRYPTED").then_some("the guest has encrypted it");
    let obstacle = if file.size_bytes > 0 { filtered.or(encrypted) } else { None };
    Some(Stat { file, obstacle })
}

/// Parses a time such as `Mon Feb  3 04:05:06 2020 UTC`. Returns `None` for one before 1970.
fn parse_time(text: &str) -> Option<Time> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let [_, month, day, time, year, ..] = words[..] else { return None };
    let month = "JanFebMarAprMayJunJulAugSepOctNovDec".find(month)? / 3 + 1;
    format!("{year}-{month:02}-{day:0>2}T{time}Z").parse().ok()
}

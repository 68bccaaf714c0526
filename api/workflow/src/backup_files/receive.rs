//! The client's side: lists or saves a stream of files.
//!
//! Files are written to a private directory beside their destination, which one rename publishes after the record `end`. An entry
//! is created only in a directory that the stream has created, and never over another entry, so no link is ever followed.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt, symlink},
    path::{Component, Path, PathBuf},
    time::Duration,
};

use rustix::{
    fs::{AtFlags, CWD, RenameFlags, Timespec, Timestamps, renameat_with, syncfs, utimensat},
    io::Errno,
};
use scp_client::v1::{FileRecord, FilesOrigin, SavedFile, SavedFileKind, Time};
use serde::Serialize;
use tokio::{io::AsyncBufRead, time::timeout};

use super::Frame;
use crate::{Error, Exit, Result};

/// Timeout for receiving anything from the server. It is many times the interval of the server's heartbeats.
const SILENCE_MAX: Duration = Duration::from_secs(120);

pub struct Receiver<'a, R> {
    pub input: R,
    pub note: &'a dyn Fn(&str),
    /// Called with the size of each piece of data received.
    pub progress: &'a dyn Fn(u64),
}

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Saved {
    /// Number of files, including links and excluding directories.
    pub files: usize,
    pub size_bytes: u64,
    pub skipped: usize,
}

fn broken(why: impl ToString) -> Error {
    Error::new(Exit::Unavailable, "incomplete", "the files did not arrive completely, and nothing was saved")
        .because(why.to_string())
        .remedy("try again")
}

impl<R: AsyncBufRead + Unpin> Receiver<'_, R> {
    /// Reads the stream's first record, which identifies the backup that the files come from.
    pub async fn origin(&mut self) -> Result<FilesOrigin> {
        let FileRecord::Backup(origin) = self.next().await?.record else {
            return Err(broken("the response names no backup"));
        };
        Ok(origin)
    }

    pub async fn list(&mut self) -> Result<Vec<SavedFile>> {
        let mut entries = Vec::new();
        while let Some(entry) = self.next_entry().await? {
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Saves the requested file or directory under a new name in `directory`.
    pub async fn save(&mut self, directory: &Path, name: &Path) -> Result<Saved> {
        let destination = directory.join(name);
        if destination.symlink_metadata().is_ok() {
            let error = Error::usage(format!("{} exists, and is never overwritten", destination.display()));
            return Err(error.remedy("choose another directory with --into"));
        }

        let failed = |error: io::Error| Error::file(&destination, &error);
        fs::create_dir_all(directory).map_err(failed)?;

        let private = Permissions::from_mode(0o700);
        let staging = tempfile::Builder::new()
            .prefix(".scpctl-")
            .permissions(private)
            .tempdir_in(directory)
            .map_err(failed)?;

        // Open the directory before writing, because `syncfs` reports only the write errors since its
        // descriptor was opened.
        let handle = File::open(staging.path()).map_err(failed)?;
        let top = staging.path().join("files");
        let saved = self.unpack(&top, &destination).await?;
        syncfs(&handle).map_err(io::Error::from).map_err(failed)?;
        publish(&top, &destination).map_err(failed)?;
        Ok(saved)
    }

    /// Writes the received entries at `top`. `destination` is used only in messages.
    async fn unpack(&mut self, top: &Path, destination: &Path) -> Result<Saved> {
        let mut saved = Saved::default();
        let mut directories = BTreeMap::<PathBuf, Option<Time>>::new();
        while let Some(entry) = self.next_entry().await? {
            let relative = entry.path.as_path();
            // `join` would append a slash for the top entry, whose path is empty.
            let path: PathBuf = top.iter().chain(relative).collect();
            let shown: PathBuf = destination.iter().chain(relative).collect();
            let failed = |error: io::Error| Error::file(&shown, &error);

            let is_inside = relative.components().all(|component| matches!(component, Component::Normal(_)))
                && (path == top || path.parent().is_some_and(|parent| directories.contains_key(parent)));
            if !is_inside {
                return Err(Error::failed(format!("the backup has the unsafe path {}", relative.display())));
            }

            let mode = entry.mode & 0o777;
            match (entry.kind, &entry.link) {
                (SavedFileKind::Directory, _) => {
                    DirBuilder::new().mode(mode | 0o700).create(&path).map_err(failed)?;
                    directories.insert(path, entry.modified_at);
                    continue;
                }
                (SavedFileKind::File, _) => {
                    let file = File::options().write(true).create_new(true).mode(mode | 0o400).open(&path);
                    self.fill(&file.map_err(failed)?, entry.size_bytes, &shown).await?;
                    saved.size_bytes += entry.size_bytes;
                }
                (SavedFileKind::Link | SavedFileKind::Special, _) if path == top => {
                    return Err(Error::usage(
                        "the path is a special file or an NTFS link, which has no contents",
                    ));
                }
                (SavedFileKind::Link, Some(target)) => symlink(target.as_path(), &path).map_err(failed)?,
                (SavedFileKind::Link | SavedFileKind::Special, _) => {
                    (self.note)(&format!(
                        "warning: skipped {}: a special file or an NTFS link",
                        relative.display()
                    ));
                    saved.skipped += 1;
                    continue;
                }
            }

            set_time(&path, entry.modified_at).map_err(failed)?;
            saved.files += 1;
        }

        // Set the times of directories last, because creating an entry changes them.
        for (path, time) in directories {
            set_time(&path, time).map_err(|error| Error::file(destination, &error))?;
        }

        Ok(saved)
    }

    /// Writes the received data to a file. Pieces that contain only zeros become holes.
    async fn fill(&mut self, file: &File, size_bytes: u64, shown: &Path) -> Result<()> {
        let mut offset = 0;
        while offset < size_bytes {
            let data = self.next().await?.data;
            let length = data.len() as u64;
            if length == 0 || length > size_bytes - offset {
                return Err(broken(format!("{} does not have its declared size", shown.display())));
            }

            if data.iter().any(|byte| *byte != 0) {
                file.write_all_at(&data, offset).map_err(|error| Error::file(shown, &error))?;
            }
            offset += length;
            (self.progress)(length);
        }

        file.set_len(size_bytes).map_err(|error| Error::file(shown, &error))
    }

    /// Reads the next entry; `None` when the stream is complete.
    async fn next_entry(&mut self) -> Result<Option<SavedFile>> {
        match self.next().await?.record {
            FileRecord::Entry(entry) => Ok(Some(entry)),
            FileRecord::End => Ok(None),
            _ => Err(broken("a record is out of order")),
        }
    }

    async fn next(&mut self) -> Result<Frame> {
        loop {
            let frame = timeout(SILENCE_MAX, Frame::read(&mut self.input)).await;
            let frame = frame.map_err(|_| broken("the server stopped responding"))?.map_err(broken)?;
            match frame.record {
                FileRecord::Heartbeat => {}
                FileRecord::Note { text } => (self.note)(&text),
                FileRecord::Error { problem } => return Err(Error::from(*problem)),
                FileRecord::Backup(_) | FileRecord::Entry(_) | FileRecord::Data { .. } | FileRecord::End => {
                    return Ok(frame);
                }
            }
        }
    }
}

fn set_time(path: &Path, time: Option<Time>) -> io::Result<()> {
    let Some(Time(at)) = time else { return Ok(()) };
    let time = Timespec { tv_sec: (at.0 / 1000) as i64, tv_nsec: (at.0 % 1000 * 1_000_000) as i64 };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn publish(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // NFS does not support renaming without replacement, so reserve the name by creating it first.
        Err(Errno::INVAL) if from.is_dir() => fs::create_dir(to)?,
        Err(Errno::INVAL) => drop(File::create_new(to)?),
        renamed => return Ok(renamed?),
    }
    fs::rename(from, to)
}

#[cfg(test)]
mod tests {
    use scp_client::v1::SavedPath;

    use super::*;

    fn entry(path: &str, kind: SavedFileKind) -> Vec<u8> {
        let (path, link) = (SavedPath::new(path.as_bytes()), Some(SavedPath::new(b"../..")));
        let file = SavedFile { path, link, size_bytes: 2, ..SavedFile::new(kind, 0o4644) };
        let mut bytes = Frame::from(FileRecord::Entry(file)).encode();
        if kind == SavedFileKind::File {
            bytes.extend(Frame { record: FileRecord::Data { bytes: 2 }, data: b"ok".to_vec() }.encode());
        }
        bytes
    }

    fn stream(file: &str) -> Vec<u8> {
        let (top, link) = (entry("", SavedFileKind::Directory), entry("link", SavedFileKind::Link));
        [top, link, entry(file, SavedFileKind::File), Frame::from(FileRecord::End).encode()].concat()
    }

    async fn save(input: &[u8], directory: &Path) -> Result<Saved> {
        Receiver { input, note: &|_| {}, progress: &|_| {} }.save(directory, Path::new("out")).await
    }

    #[tokio::test]
    async fn an_unsafe_or_truncated_stream_leaves_nothing_and_no_file_is_overwritten() {
        let (directory, good) = (tempfile::tempdir().unwrap(), stream("file"));
        let (into, absolute) = (directory.path(), directory.path().join("x"));
        let hostile = ["../../x", "link/x", "link", "", absolute.to_str().unwrap()].map(stream);
        for input in hostile.iter().map(Vec::as_slice).chain((0..good.len()).map(|end| &good[..end])) {
            assert!(save(input, into).await.is_err(), "{}", String::from_utf8_lossy(input));
            assert_eq!(fs::read_dir(into).unwrap().count(), 0);
        }

        assert_eq!(save(&good, into).await, Ok(Saved { files: 2, size_bytes: 2, skipped: 0 }));
        assert_eq!(save(&stream("other"), into).await.unwrap_err().exit, Exit::Usage);
        assert_eq!(fs::metadata(into.join("out/file")).unwrap().permissions().mode() & 0o7000, 0);
    }
}

//! The normalised archive: sorted, owned by root, with modes 644 and 755, and with every directory present.

use std::{
    io::{self, BufWriter, Seek, Write},
    sync::Arc,
};

use tar::{EntryType, Header};
use zip::{CompressionMethod, ZipWriter, write::SimpleFileOptions};

use crate::{
    Error, Result, Workspace, path,
    tree::{Content, Entry, FileEntry, LINK_REMEDY, Location, Tree},
};

/// The modification time of directories and links, for which many archives give none. 1980-01-01 is the
/// earliest that a ZIP can hold.
pub(crate) const FIXED_MTIME_S: u64 = 315_532_800;
/// A low compression level, because packages cross a local network, where speed matters more than size.
const ZSTD_LEVEL: i32 = 1;
const BUFFER_BYTES: usize = 128 << 10;
/// Entries that are written first, because Java's streaming reader expects the manifest at the start.
const JAR_FIRST: [&str; 2] = ["META-INF", "META-INF/MANIFEST.MF"];

pub(crate) fn tar_zst(tree: &Tree, workspace: &Workspace, writer: impl Write) -> Result<()> {
    let failed = |error: io::Error| Error::unwritten(&error, format!("cannot write the package: {error}"));
    let mut encoder = zstd::Encoder::new(writer, ZSTD_LEVEL).map_err(failed)?;
    encoder.include_checksum(true).map_err(failed)?;

    let mut archive = tar::Builder::new(encoder);
    for (name, entry) in &tree.entries {
        workspace.check_running()?;
        append(&mut archive, name, entry).map_err(|error| {
            Error::unwritten(&error, format!("cannot add {name:?} to the package: {error}"))
        })?;
    }

    archive.into_inner().and_then(zstd::Encoder::finish).and_then(|mut writer| writer.flush()).map_err(failed)
}

fn append(archive: &mut tar::Builder<impl Write>, name: &str, entry: &Entry) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header.set_mode(0o755);
    header.set_mtime(FIXED_MTIME_S);

    match entry {
        Entry::Directory => {
            header.set_entry_type(EntryType::Directory);
            archive.append_data(&mut header, path::to_local(&format!("{name}/")), io::empty())
        }
        Entry::Link(target) => {
            header.set_entry_type(EntryType::Symlink);
            archive.append_link(&mut header, path::to_local(name), path::to_local(target))
        }
        Entry::File(file) => {
            header.set_entry_type(EntryType::Regular);
            header.set_size(file.content.size);
            header.set_mode(if file.is_executable { 0o755 } else { 0o644 });
            header.set_mtime(file.mtime_s);
            archive.append_data(&mut header, path::to_local(name), file.content.open()?)
        }
    }
}

/// Writes a WAR or JAR to a temporary file. Entries are uncompressed, because zstd compresses the result and
/// nested JARs require it.
pub(crate) fn zip(tree: &Tree, workspace: &Workspace) -> Result<FileEntry> {
    let file = workspace.temporary_file()?;
    let mut archive = ZipWriter::new(BufWriter::with_capacity(BUFFER_BYTES, &file));
    let first = JAR_FIRST.into_iter().filter_map(|name| tree.entries.get_key_value(name));
    for (name, entry) in
        first.chain(tree.entries.iter().filter(|(name, _)| !JAR_FIRST.contains(&name.as_str())))
    {
        workspace.check_running()?;
        let options = SimpleFileOptions::DEFAULT.compression_method(CompressionMethod::Stored);
        let added = match (entry, tree.file(name)) {
            (Entry::Directory, _) => archive.add_directory(name.as_str(), options).map_err(io::Error::from),
            (_, Some(file)) => archive
                .start_file(
                    name.as_str(),
                    options.last_modified_time(dos_time(file.mtime_s).unwrap_or_default()),
                )
                .map_err(io::Error::from)
                .and_then(|()| io::copy(&mut file.content.open()?, &mut archive).map(drop)),
            (_, None) => {
                return Err(Error::package(format!(
                    "the symbolic link {name:?} does not point to a file, so a WAR or JAR cannot hold it. \
                     {LINK_REMEDY}"
                )));
            }
        };
        added.map_err(|error| {
            Error::unwritten(&error, format!("cannot add {name:?} to the WAR or JAR: {error}"))
        })?;
    }

    let finished = archive.finish().map_err(io::Error::from);
    let size = finished.and_then(|mut writer| writer.flush().and_then(|()| writer.stream_position()));
    let size = size.map_err(Error::temporary)?;
    let content = Content { location: Location::Spooled { file: Arc::new(file), offset: 0 }, size };
    Ok(FileEntry { content, mtime_s: FIXED_MTIME_S, is_executable: false })
}

fn dos_time(mtime_s: u64) -> Option<zip::DateTime> {
    let at = jiff::Timestamp::from_second(mtime_s.try_into().ok()?).ok()?;
    let utc = jiff::tz::Offset::UTC.to_datetime(at);
    zip::DateTime::from_date_and_time(
        utc.year().cast_unsigned(),
        utc.month().cast_unsigned(),
        utc.day().cast_unsigned(),
        utc.hour().cast_unsigned(),
        utc.minute().cast_unsigned(),
        utc.second().cast_unsigned(),
    )
    .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zip_has_times_in_utc_from_1980_to_2107() {
        assert_eq!(dos_time(1_797_806_984), zip::DateTime::from_date_and_time(2026, 12, 20, 22, 49, 44).ok());
        assert!(dos_time(315_532_800).is_some() && dos_time(4_354_819_199).is_some());
        for outside in [0, 315_532_799, 4_354_819_200, u64::MAX] {
            assert!(dos_time(outside).is_none(), "{outside}");
        }
    }
}

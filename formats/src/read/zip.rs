//! Reads ZIP archives, including WARs and JARs.

use std::{
    cell::Cell,
    collections::HashMap,
    io::{self, Read, Seek, SeekFrom},
    rc::Rc,
};

use zip::{CompressionMethod, ExtraField, ZipArchive, read::ZipFile};

use super::{
    Builder, Metered,
    code_page::{self, CodePage},
    special_file,
};
use crate::{
    Error, Result, path, texts,
    tree::{self, Entry, FileEntry},
};

/// Maximum size of a ZIP's tail: the end record and the longest comment after it.
const TAIL_BYTES_MAX: u64 = 22 + 65_535;
/// Maximum size of the central directory, which the library holds in memory. It allows over 300 bytes for
/// each of 200,000 entries.
const DIRECTORY_BYTES_MAX: u64 = 64 << 20;
/// Extensions of the files that refer to other files by name. The constants below limit how much of each, and
/// of all, is searched.
const REFERRING: [&str; 10] = ["html", "htm", "php", "inc", "css", "js", "json", "xml", "jsp", "md"];
const REFERRING_BYTES_MAX: u64 = 256 << 10;
const SEARCHED_BYTES_MAX: usize = 16 << 20;
const MENTIONS_BYTES_MAX: usize = 1 << 20;
const TYPE_MASK: u32 = 0o170_000;
const TYPE_DIRECTORY: u32 = 0o040_000;
const TYPE_LINK: u32 = 0o120_000;
const TYPE_PIPE: u32 = 0o010_000;
const TYPE_FILE: u32 = 0o100_000;

/// Whether the file has a ZIP end record. A ZIP is recognised by its end, because an executable JAR starts
/// with a shell script.
pub(super) fn has_end_record(reader: &mut (impl Read + Seek)) -> io::Result<bool> {
    let size = reader.seek(SeekFrom::End(0))?;
    reader.seek(SeekFrom::Start(size.saturating_sub(TAIL_BYTES_MAX)))?;
    let mut tail = Vec::new();
    reader.read_to_end(&mut tail)?;
    Ok(tail.windows(4).rev().any(|window| window == b"PK\x05\x06"))
}

pub(super) fn read(mut reader: impl Read + Seek, builder: &mut Builder) -> Result<()> {
    let damaged = |error: &dyn std::fmt::Display| Error::damaged("in its ZIP directory", error);
    let mut magic = [0; 4];
    reader.rewind().and_then(|()| reader.read_exact(&mut magic)).map_err(|error| damaged(&error))?;

    let allowance = Rc::new(Cell::new(DIRECTORY_BYTES_MAX));
    let archive = ZipArchive::new(Metered { inner: reader, allowance: allowance.clone() });
    if allowance.replace(u64::MAX) == 0 {
        return Err(damaged(&"it is unreadable, or exceeds the limit of 64 MiB"));
    }

    let mut archive = archive.map_err(|error| damaged(&error))?;
    // Detect a truncated archive that ends with an uncompressed JAR, whose central directory the library
    // would use instead.
    if magic == *b"PK\x03\x04" && archive.offset() != 0 {
        return Err(damaged(&"it does not describe the start of the file"));
    }

    check_directory(&mut archive, builder)?;
    let page = choose_code_page(&mut archive, builder);
    for index in 0..archive.len() {
        let place = format!("in {:?}", name_at(&archive, index));
        add(&mut archive.by_index(index).map_err(|error| Error::damaged(place, error))?, page, builder)?;
    }
    mark_scripts(builder)?;

    let start = archive.central_directory_start();
    match conflicting_duplicate(archive.into_inner(), start).map_err(|error| damaged(&error))? {
        Some(name) => Err(tree::duplicate(&name)),
        None => Ok(()),
    }
}

/// Refuses an archive for faults that its central directory reveals, before anything is unpacked.
fn check_directory(archive: &mut ZipArchive<impl Read + Seek>, builder: &Builder) -> Result<()> {
    if archive.len() > builder.limits.entries {
        builder.limits.check_entries(archive.len(), &name_at(archive, builder.limits.entries))?;
    }

    let mut bytes = 0_u64;
    let mut unclaimed = archive.central_directory_start();
    for index in 0..archive.len() {
        let place = format!("in {:?}", name_at(archive, index));
        let file = archive.by_index_raw(index).map_err(|error| Error::damaged(place, error))?;
        let name = entry_name(&file, CodePage::default());
        if file.encrypted() {
            return Err(Error::package(texts::encrypted_unpack_archive_with_password(&format!("{name:?}"))));
        }

        if !matches!(file.compression(), CompressionMethod::Stored | CompressionMethod::Deflated) {
            return Err(Error::package(format!(
                "{name:?} is compressed with a method other than Deflate, which is not supported. Unpack the \
                 archive, and push the directory"
            )));
        }

        // Refuse overlapping entries, whose shared data would be decompressed over and over (a ZIP bomb).
        unclaimed = unclaimed
            .checked_sub(file.compressed_size())
            .ok_or_else(|| Error::damaged(format_args!("in {name:?}"), "its data overlaps other entries"))?;
        bytes = bytes.saturating_add(file.size());
        builder.limits.check_bytes(bytes, &name)?;
    }

    Ok(())
}

/// Chooses the code page for the names that are not UTF-8. A damaged entry is reported when it is unpacked.
fn choose_code_page(archive: &mut ZipArchive<impl Read + Seek>, builder: &mut Builder) -> CodePage {
    let not_utf8 = archive.file_names_raw().filter(|name| str::from_utf8(name).is_err());
    let names: Vec<Vec<u8>> = not_utf8.map(<[u8]>::to_vec).collect();
    let Some(example) = names.first() else { return CodePage::default() };

    let mut text = String::new();
    let mut searched = 0;
    for index in 0..archive.len() {
        let extension = path::extension(&name_at(archive, index));
        let mut bytes = Vec::new();
        if REFERRING.contains(&&*extension)
            && searched < SEARCHED_BYTES_MAX
            && text.len() < MENTIONS_BYTES_MAX
            && archive
                .by_index(index)
                .is_ok_and(|entry| entry.take(REFERRING_BYTES_MAX).read_to_end(&mut bytes).is_ok())
        {
            searched += bytes.len();
            text += &code_page::mentions(&bytes);
        }
    }

    let (page, is_certain) = CodePage::guess(&names, &text);
    if !is_certain {
        builder.warnings.push(format!(
            "names in the ZIP are in an unknown code page, and may be garbled, such as {:?}. If so, unpack it on the \
             computer that created it and push the directory, or pack it there as a tar archive or with UTF-8 names",
            page.decode(example)
        ));
    }
    page
}

/// The name of an entry before the code page is known, read as UTF-8 or else as code page 437.
fn name_at(archive: &ZipArchive<impl Read + Seek>, index: usize) -> String {
    archive.name_for_index(index).and_then(|name| name.ok()).unwrap_or_default().into_owned()
}

/// Returns an entry's Unix mode. The library ignores the mode in an archive that claims to be from DOS, but tools on
/// Windows store links and executable files in that way.
fn mode(file: &ZipFile<'_, impl Read>) -> u32 {
    let stored = file.external_attributes() >> 16;
    if stored == 0 { file.unix_mode().unwrap_or_default() } else { stored }
}

/// Decodes an entry's name. macOS and Linux write UTF-8 without setting its flag.
fn entry_name(file: &ZipFile<'_, impl Read>, page: CodePage) -> String {
    match str::from_utf8(file.name_raw()) {
        Ok(name) => name.to_owned(),
        Err(_) => page.decode(file.name_raw()),
    }
}

fn add(file: &mut ZipFile<'_, impl Read>, page: CodePage, builder: &mut Builder) -> Result<()> {
    let raw = entry_name(file, page);
    let Some(name) = builder.admit(&raw)? else { return Ok(()) };

    let mode = mode(file);
    let content = builder.spool(&name, file.size(), file)?;
    let entry = match mode & TYPE_MASK {
        _ if raw.ends_with(['/', '\\']) => Entry::Directory,
        TYPE_DIRECTORY if content.size == 0 => Entry::Directory,
        TYPE_LINK => {
            let target = content.head(path::PATH_BYTES_MAX as u64 + 1).map_err(Error::temporary)?;
            Entry::Link(path::from_bytes(&target))
        }
        TYPE_PIPE | 0o020_000 | 0o060_000 | 0o140_000 if content.size == 0 => {
            return Err(special_file(&name));
        }
        // Treat any other file type as a regular, non-executable file, because some Java tools set every bit
        // of the mode.
        kind => {
            let is_executable = matches!(kind, 0 | TYPE_FILE) && mode & 0o100 != 0;
            Entry::File(FileEntry { content, mtime_s: mtime_s(file).unwrap_or_default(), is_executable })
        }
    };

    builder.insert(name, entry)
}

/// Returns an entry's modification time. The DOS time has no zone, and is read as UTC so that the result is
/// the same everywhere.
fn mtime_s(file: &ZipFile<'_, impl Read>) -> Option<u64> {
    let exact = file.extra_data_fields().find_map(|field| match field {
        ExtraField::ExtendedTimestamp(stamp) => stamp.mod_time(),
        _ => None,
    });
    if let Some(seconds) = exact {
        return Some(seconds.into());
    }

    let dos = file.last_modified()?;
    let utc = jiff::civil::DateTime::new(
        dos.year().cast_signed(),
        dos.month().cast_signed(),
        dos.day().cast_signed(),
        dos.hour().cast_signed(),
        dos.minute().cast_signed(),
        dos.second().cast_signed(),
        0,
    );
    jiff::tz::Offset::UTC.to_timestamp(utc.ok()?).ok()?.as_second().try_into().ok()
}

/// Marks files that start with `#!` as executable if no file is, because archives from Windows have no modes.
fn mark_scripts(builder: &mut Builder) -> Result<()> {
    if builder.tree.files().any(|(_, file)| file.is_executable) {
        return Ok(());
    }

    for entry in builder.tree.entries.values_mut() {
        if let Entry::File(file) = entry {
            file.is_executable = file.content.head(2).map_err(Error::temporary)? == b"#!";
        }
    }

    Ok(())
}

/// Finds conflicting entries with the same name. The library silently keeps the last, so this reads the
/// central directory again. Java's build tools repeat licences and the like in `META-INF/`, which is
/// harmless.
fn conflicting_duplicate(mut reader: impl Read + Seek, start: u64) -> io::Result<Option<String>> {
    reader.seek(SeekFrom::Start(start))?;
    let mut seen = HashMap::new();
    let mut header = [0; 46];
    while reader.read_exact(&mut header).is_ok() && header.starts_with(b"PK\x01\x02") {
        let length = |at: usize| usize::from(u16::from_le_bytes([header[at], header[at + 1]]));
        let mut rest = vec![0; length(28) + length(30) + length(32)];
        reader.read_exact(&mut rest)?;
        let name = &rest[..length(28)];
        let crc_and_size = [&header[16..20], &header[24..28]].concat();
        let earlier = seen.insert(name.to_vec(), crc_and_size.clone());
        if earlier.is_some_and(|earlier| earlier != crc_and_size) && !name.starts_with(b"META-INF/") {
            return Ok(Some(String::from_utf8_lossy(name).into_owned()));
        }
    }

    Ok(None)
}

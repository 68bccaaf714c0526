//! Looks into archives. One that holds code or a private file is private, and a ZIP of forms is not.

use std::io::{self, Cursor, Read};

use scp_model::app::serving::Private;

use super::{ReadSeek, by_content, is_listed, is_public_format, is_script, read_head};
use crate::path;

/// Maximum number of bytes that are unpacked to inspect one archive. They take a few seconds.
const UNPACKED_BYTES_MAX: u64 = 1 << 30;
/// Maximum size of a ZIP inside another archive, which has to be held in memory.
const INNER_ZIP_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of layers. A compressed tar archive has two.
const DEPTH_MAX: usize = 5;
/// Files that desktops and office programs leave among documents.
const LITTER: &str = "thumbs.db desktop.ini schema.ini";
/// Files that show an archive to be an application's, even if its language is also that of browsers.
const PROJECT_FILES: &str = "package.json composer.json web.xml .htaccess";
/// Words in the paths of backups.
const BACKUP_WORDS: &str =
    "backup backups bak bkp copia respaldo dump db sql database site www htdocs html wwwroot old";

#[derive(Clone, Copy)]
enum Format {
    Zip,
    Tar,
    Gzip,
    Zstd,
    Xz,
    /// 7z, RAR and bzip2.
    Unsupported,
}

impl Format {
    fn of(head: &[u8]) -> Option<Self> {
        Some(match head {
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 7, 8, ..] => Self::Zip,
            [0x1f, 0x8b, ..] => Self::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Self::Zstd,
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Self::Xz,
            [b'7', b'z', 0xbc, 0xaf, ..]
            | [b'R', b'a', b'r', b'!', 0x1a, ..]
            | [b'B', b'Z', b'h', b'1'..=b'9', ..] => Self::Unsupported,
            _ if head.get(257..262) == Some(b"ustar") => Self::Tar,
            _ => return None,
        })
    }
}

pub fn is_archive(head: &[u8]) -> bool {
    Format::of(head).is_some()
}

/// Whether a requested archive must be denied. If it cannot be read, its path decides, because citizens and staff
/// also upload documents as RAR. A push denies each unreadable archive of the package by its name.
pub fn is_private_archive(name: &str, file: &mut dyn ReadSeek) -> bool {
    let lower = name.to_ascii_lowercase();
    let mut words = lower.split(|letter: char| !letter.is_ascii_alphabetic());
    match inspect(name, file) {
        Some(Private::UnreadableArchive) => words.any(|word| is_listed(BACKUP_WORDS, word)),
        kind => kind.is_some(),
    }
}

pub(super) fn inspect(name: &str, file: &mut dyn ReadSeek) -> Option<Private> {
    let mut search = Search { bytes_left: UNPACKED_BYTES_MAX, depth: 0 };
    match search.in_file(name, file) {
        Ok(is_private) => is_private.then_some(Private::Archive),
        Err(_) => Some(Private::UnreadableArchive),
    }
}

fn is_private_member(name: &str) -> bool {
    let name = name.replace('\\', "/").to_ascii_lowercase();
    let own = path::file_name(&name);
    if own.starts_with("._") || is_listed(LITTER, own) {
        return false;
    }

    let is_hidden_secret = own.starts_with(".env.") || name.split('/').any(|part| part == ".git");
    let is_private = Private::by_name(own).is_some_and(|kind| kind != Private::Hidden);
    is_private || is_hidden_secret || is_script(own) || is_listed(PROJECT_FILES, own)
}

/// A search for a private file. Each method returns whether it has found one, and fails if it could not read everything.
struct Search {
    bytes_left: u64,
    depth: usize,
}

impl Search {
    fn in_file(&mut self, name: &str, file: &mut dyn ReadSeek) -> io::Result<bool> {
        file.rewind()?;
        let format = Format::of(&read_head(name, &mut *file)?);
        file.rewind()?;

        match format {
            Some(Format::Zip) => self.in_zip(file),
            _ => self.in_stream(name, &mut &mut *file),
        }
    }

    fn in_zip(&mut self, file: &mut dyn ReadSeek) -> io::Result<bool> {
        let mut zip = zip::ZipArchive::new(file)?;
        let names = zip.file_names().map(|name| name.map(String::from));
        let names = names.collect::<zip::result::ZipResult<Vec<_>>>()?;

        // Check all names first, because they are readable even if the contents are encrypted.
        if names.iter().any(|name| is_private_member(name)) {
            return Ok(true);
        }

        for (index, name) in names.iter().enumerate() {
            if !is_public_format(name) && self.in_stream(name, &mut zip.by_index(index)?)? {
                return Ok(true);
            }
        }

        Ok(false)
    }

    fn in_tar(&mut self, stream: &mut dyn Read) -> io::Result<bool> {
        let mut tar = tar::Archive::new(stream.take(self.bytes_left));
        for member in tar.entries()? {
            let mut member = member?;
            let name = path::from_bytes(&member.path_bytes());
            if is_private_member(&name) {
                return Ok(true);
            }
            if !is_public_format(&name) && self.in_stream(&name, &mut member)? {
                return Ok(true);
            }
            self.spend(member.size())?;
        }

        // An archive that has used up the limit may have been cut off, so it counts as unreadable.
        match tar.into_inner().limit() {
            0 => Err(io::ErrorKind::FileTooLarge.into()),
            _ => Ok(false),
        }
    }

    fn in_stream(&mut self, name: &str, stream: &mut dyn Read) -> io::Result<bool> {
        let head = read_head(name, &mut *stream)?;
        self.spend(head.len() as u64)?;

        let Some(format) = Format::of(&head) else { return Ok(by_content(name, &head).is_some()) };
        if self.depth == DEPTH_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        let mut whole = head.as_slice().chain(stream);
        self.depth += 1;
        let found = match format {
            Format::Zip => self.in_inner_zip(&mut whole),
            Format::Tar => self.in_tar(&mut whole),
            Format::Gzip => self.in_compressed(name, &mut flate2::read::MultiGzDecoder::new(whole)),
            Format::Zstd => self.in_compressed(name, &mut zstd::Decoder::new(whole)?),
            Format::Xz => self.in_compressed(name, &mut lzma_rust2::XzReader::new(whole, true)),
            Format::Unsupported => Err(io::ErrorKind::Unsupported.into()),
        };
        self.depth -= 1;
        found
    }

    fn in_compressed(&mut self, name: &str, unpacked: &mut dyn Read) -> io::Result<bool> {
        let inner = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
        Ok(is_private_member(inner) || !is_public_format(inner) && self.in_stream(inner, unpacked)?)
    }

    fn in_inner_zip(&mut self, stream: &mut dyn Read) -> io::Result<bool> {
        // A larger ZIP is cut off before its directory, and so is unreadable.
        let mut bytes = Vec::new();
        stream.take(INNER_ZIP_BYTES_MAX).read_to_end(&mut bytes)?;
        self.spend(bytes.len() as u64)?;
        self.in_zip(&mut Cursor::new(bytes))
    }

    fn spend(&mut self, bytes: u64) -> io::Result<()> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(())
    }
}

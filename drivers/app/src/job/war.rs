//! Reads a WAR: whether it was written for `javax.servlet` or for `jakarta.servlet`, and the files of its shared directories.

use std::{
    fs::{self, File},
    io::{self, Cursor, Read, Seek},
    path::{Path, PathBuf},
};

use zip::ZipArchive;

/// Maximum size of a class, a page or a library that is read into memory.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Maximum total size of the decompressed data.
const READ_BYTES_MAX: u64 = 1 << 30;
const OWN_EXTENSIONS: &[&str] = &[".class", ".jsp", ".jspx", ".jspf", ".tag", "web.xml"];
const LIBRARY_EXTENSIONS: &[&str] = &[".jar"];

/// Number of files that refer to each servlet API, `javax` and `jakarta`.
#[derive(Default)]
struct Votes {
    javax: u64,
    jakarta: u64,
    read_bytes: u64,
}

/// Whether a WAR uses `javax.servlet`. Its own classes and pages decide; if they refer to neither servlet
/// API, its libraries do.
pub(super) fn uses_javax(war: &Path) -> io::Result<bool> {
    let mut votes = Votes::default();
    for extensions in [OWN_EXTENSIONS, LIBRARY_EXTENSIONS] {
        if war.is_dir() {
            votes.count_dir(war, extensions)?;
        } else {
            votes.count_zip(File::open(war)?, extensions)?;
        }
        if votes.javax + votes.jakarta > 0 {
            break;
        }
    }

    Ok(votes.javax > votes.jakarta)
}

/// Extracts a WAR into the current directory, which is on the instance's size-limited disk.
pub(super) fn extract(war: &Path, dirs: &[PathBuf]) -> io::Result<()> {
    if dirs.is_empty() || war.is_dir() {
        return Ok(());
    }

    let mut zip = ZipArchive::new(File::open(war)?)?;
    for index in 0..zip.len() {
        let mut file = zip.by_index(index)?;
        let is_wanted = |path: &PathBuf| file.is_file() && dirs.iter().any(|dir| path.starts_with(dir));
        if let Some(path) = file.enclosed_name().filter(is_wanted) {
            fs::create_dir_all(path.parent().unwrap_or(&path))?;
            io::copy(&mut file, &mut File::create(path)?)?;
        }
    }

    Ok(())
}

impl Votes {
    fn count_dir(&mut self, dir: &Path, extensions: &[&str]) -> io::Result<()> {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                self.count_dir(&entry.path(), extensions)?;
            } else if entry.file_type()?.is_file() {
                self.count(&entry.file_name().to_string_lossy(), File::open(entry.path())?, extensions)?;
            }
        }
        Ok(())
    }

    fn count_zip(&mut self, zip: impl Read + Seek, extensions: &[&str]) -> io::Result<()> {
        let mut zip = ZipArchive::new(zip)?;
        for index in 0..zip.len() {
            let file = zip.by_index(index)?;
            let name = file.name()?.into_owned();
            self.count(&name, file, extensions)?;
        }
        Ok(())
    }

    fn count(&mut self, name: &str, file: impl Read, extensions: &[&str]) -> io::Result<()> {
        if self.read_bytes > READ_BYTES_MAX || !extensions.iter().any(|extension| name.ends_with(extension)) {
            return Ok(());
        }

        let mut bytes = Vec::new();
        self.read_bytes += file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)? as u64;
        if name.ends_with(".jar") {
            // Ignore a damaged library, because Tomcat gives a better error for it.
            let _ = self.count_zip(Cursor::new(bytes), &[".class"]);
            return Ok(());
        }

        let text = String::from_utf8_lossy(&bytes);
        let refers_to = |api: &str| {
            ["/servlet", ".servlet", "/ws/rs", "/faces", ".faces"]
                .iter()
                .any(|suffix| text.contains(&format!("{api}{suffix}")))
        };

        self.javax += u64::from(refers_to("javax"));
        self.jakarta += u64::from(refers_to("jakarta"));
        Ok(())
    }
}

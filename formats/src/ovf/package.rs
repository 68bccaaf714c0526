//! The files of an exported VM: the members of an OVA, or the files beside an OVF descriptor.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read, Seek, SeekFrom},
    ops::Range,
    path::{Path, PathBuf},
};

use percent_encoding::percent_decode_str;
use scp_client::{client::FilePart, shell::quoted, v1::ExportedFile};
use scp_model::image::IMAGE_BYTES_MAX;
use tempfile::NamedTempFile;

use super::{Error, ErrorKind, composed, decomposed, descriptor, error::Result, manifest, vmdk};

/// Maximum size of a descriptor or manifest. Descriptors with licences in many languages have a few hundred
/// KiB.
const TEXT_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of files in a package. A disk of 1 TiB in chunks of 2 GiB has 512.
const MEMBERS_MAX: usize = 10_000;
const COPY_AGAIN: &str = "copy or export it again";

/// A manifest's digests by file name.
pub type Digests = BTreeMap<String, manifest::Digest>;

/// Shows the progress of the steps that read whole disks.
pub trait Observer {
    fn say(&self, line: String);
    /// Wraps a file whose digest is about to be checked.
    fn checking(&self, file: io::Take<fs::File>) -> Box<dyn Read>;
}

/// A file of a package.
#[derive(Debug, Clone)]
pub struct PackageFile {
    pub name: String,
    pub file: PathBuf,
    pub range: Range<u64>,
}

impl PackageFile {
    pub fn whole(file: &Path) -> Result<Self> {
        let meta = fs::metadata(file).map_err(|error| Error::file(file, &error))?;
        if !meta.is_file() {
            return Err(Error::invalid(format!("{} is not a file", file.display())));
        }
        let name = composed(&file.file_name().unwrap_or_default().to_string_lossy());
        Ok(Self { name, file: file.to_owned(), range: 0..meta.len() })
    }

    pub fn size_bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    pub fn part(&self) -> FilePart {
        FilePart { file: self.file.clone(), range: Some(self.range.clone()) }
    }

    fn open(&self) -> io::Result<io::Take<fs::File>> {
        let mut file = fs::File::open(&self.file)?;
        file.seek(SeekFrom::Start(self.range.start))?;
        Ok(file.take(self.size_bytes()))
    }

    /// Reads at most `count` bytes, starting at `offset`.
    pub fn bytes(&self, offset: u64, count: u64) -> Result<Vec<u8>> {
        let start = self.range.start + offset.min(self.size_bytes());
        let rest = Self { range: start..self.range.end, ..self.clone() };
        let mut bytes = Vec::new();
        let read = rest.open().and_then(|file| file.take(count).read_to_end(&mut bytes));
        read.map_err(|error| Error::file(&self.file, &error))?;
        Ok(bytes)
    }

    pub fn text(&self) -> Result<String> {
        if self.size_bytes() > TEXT_BYTES_MAX {
            return Err(Error::invalid(format!("{} has more than {} MiB", self.name, TEXT_BYTES_MAX >> 20)));
        }
        Ok(descriptor::text(&self.bytes(0, TEXT_BYTES_MAX)?))
    }
}

/// Where the names in a descriptor are looked up.
#[derive(Debug)]
pub enum Folder {
    Archive(BTreeMap<String, PackageFile>),
    Directory(PathBuf),
}

impl Folder {
    pub fn beside(file: &Path) -> Self {
        Self::Directory(file.parent().unwrap_or(Path::new("")).to_owned())
    }

    fn find(&self, name: &str) -> Result<Option<PackageFile>> {
        let name = name.trim_start_matches("./");
        let elsewhere = |why: &str| {
            Error::invalid(format!("the descriptor points to {name:?}, which {why}"))
                .because("only regular files directly beside a descriptor are read")
        };

        if name.contains(['/', '\\']) {
            return Err(elsewhere("is in another place"));
        }

        let dir = match self {
            Self::Archive(members) => return Ok(members.get(&composed(name)).cloned()),
            Self::Directory(dir) => dir,
        };

        for path in [name.to_owned(), composed(name), decomposed(name)].map(|name| dir.join(name)) {
            match fs::symlink_metadata(&path) {
                Ok(meta) if meta.is_file() => return PackageFile::whole(&path).map(Some),
                Ok(_) => return Err(elsewhere("is a link or another special file")),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(Error::file(&path, &error)),
            }
        }

        Ok(None)
    }

    /// Finds a file by name. Some exporters write a name as a URL, and others unencoded.
    pub fn get(&self, name: &str) -> Result<PackageFile> {
        if let Some(file) = self.find(name)? {
            return Ok(file);
        }

        self.find(&percent_decoded(name))?.ok_or_else(|| {
            Error::invalid(format!("{name} is missing: the descriptor names it, and it is not beside it"))
                .remedy("copy all files of the VM, or export it again")
        })
    }
}

fn percent_decoded(name: &str) -> String {
    percent_decode_str(name).decode_utf8_lossy().into_owned()
}

/// The stored files of one disk or CD.
#[derive(Debug)]
pub struct Medium {
    /// The medium's files, each of which the manifest may list.
    files: Vec<PackageFile>,
    /// The byte ranges whose concatenation is the image.
    pub data: Vec<PackageFile>,
    is_gzip: bool,
}

impl Medium {
    /// The digest of a medium that is one file.
    pub fn digest<'a>(&self, digests: &'a Digests) -> Option<&'a manifest::Digest> {
        let [file] = &self.files[..] else { return None };
        digests.get(&file.name)
    }

    /// The parts to upload, and the temporary file that they are in if the medium is compressed.
    pub fn unpacked(&self, observer: &dyn Observer) -> Result<(Vec<FilePart>, Option<NamedTempFile>)> {
        let first = match self.data.first() {
            Some(first) if self.is_gzip => first,
            _ => return Ok((self.data.iter().map(PackageFile::part).collect(), None)),
        };
        observer.say(format!("Decompressing {}.", first.name));

        let file = self.decompress().map_err(|error| {
            let failed =
                Error::new(ErrorKind::Unpacking, format!("{} cannot be decompressed: {error}", first.name));
            let is_full = error.kind() == io::ErrorKind::StorageFull;
            failed.remedy(if is_full { "set TMPDIR to a directory with free space" } else { COPY_AGAIN })
        })?;
        Ok((vec![FilePart::whole(file.path())], Some(file)))
    }

    fn decompress(&self) -> io::Result<NamedTempFile> {
        let mut compressed: Box<dyn Read> = Box::new(io::empty());
        for member in &self.data {
            compressed = Box::new(compressed.chain(member.open()?));
        }

        let mut file = NamedTempFile::new()?;
        let mut image = flate2::read::MultiGzDecoder::new(compressed).take(IMAGE_BYTES_MAX + 1);
        io::copy(&mut image, &mut file)?;
        Ok(file)
    }
}

#[derive(Debug)]
pub struct Package {
    pub descriptor: PackageFile,
    folder: Folder,
}

impl Package {
    pub fn open(path: &Path) -> Result<Self> {
        let file = PackageFile::whole(path)?;
        let head = file.bytes(0, 512)?;
        let is_tar = head.get(257..262) == Some(b"ustar");
        if is_tar {
            return Self::of_archive(&file);
        }
        if descriptor::text(&head).trim_start().starts_with('<') {
            return Ok(Self { descriptor: file, folder: Folder::beside(path) });
        }

        let shown = quoted(&path.to_string_lossy());
        let is_gzip = head.starts_with(b"\x1f\x8b");
        let remedy = if is_gzip {
            format!("it is compressed: gunzip < {shown} > plain.ova")
        } else {
            format!("a single disk is an image: scpctl image add {shown}")
        };
        Err(Error::invalid(format!("{} is neither an OVA nor an OVF descriptor", path.display()))
            .remedy(remedy))
    }

    fn of_archive(archive: &PackageFile) -> Result<Self> {
        let damaged = |why: String| {
            Error::invalid(format!("{} is truncated or damaged: {why}", archive.name)).remedy(COPY_AGAIN)
        };
        let members = members(archive).map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => Error::invalid(format!("{} cannot be read: {error}", archive.name))
                .remedy(format!(
                    "unpack it, and import its .ovf file: tar -xf {}",
                    quoted(&archive.file.to_string_lossy())
                )),
            _ => damaged(error.to_string()),
        })?;

        // Skip the `._NAME` files in which macOS stores each file's attributes.
        let is_descriptor = |member: &&PackageFile| {
            member.name.to_lowercase().ends_with(".ovf") && !member.name.starts_with("._")
        };
        let descriptor = members.iter().find(is_descriptor).cloned();
        let descriptor = descriptor.ok_or_else(|| damaged("it contains no .ovf file".into()))?;

        let mut by_name = BTreeMap::new();
        for member in members {
            if let Some(twice) = by_name.insert(member.name.clone(), member) {
                return Err(damaged(format!("it contains {} twice", twice.name)));
            }
        }

        Ok(Self { descriptor, folder: Folder::Archive(by_name) })
    }

    pub fn medium(&self, file: &ExportedFile) -> Result<Medium> {
        let chunk = |number: usize| format!("{}.{number:09}", file.name);
        let first_name = if file.is_chunked { chunk(0) } else { file.name.clone() };
        let mut files = vec![self.folder.get(&first_name)?];
        while file.is_chunked
            && let Some(next) = self.folder.find(&percent_decoded(&chunk(files.len())))?
        {
            files.push(next);
        }

        let extents = if file.is_gzip { None } else { vmdk::extents(&files[0], &self.folder)? };
        let has = files.iter().map(PackageFile::size_bytes).sum::<u64>();
        let needs = file.size_bytes.unwrap_or(0);
        if extents.is_none() && has < needs {
            let message = format!("{} is truncated: it has {has} of {needs} bytes", file.name);
            return Err(Error::invalid(message).remedy(COPY_AGAIN));
        }

        let data = extents.clone().unwrap_or_else(|| files.clone());
        for extent in extents.unwrap_or_default() {
            files.push(self.folder.get(&extent.name)?);
        }

        Ok(Medium { files, data, is_gzip: file.is_gzip })
    }

    /// Checks the descriptor and the media against the manifest. Files that are not imported are not read.
    pub fn verify<'a>(
        &'a self,
        media: impl Iterator<Item = &'a Medium>,
        observer: &dyn Observer,
    ) -> Result<Digests> {
        let Some(listing) = self.find_manifest()? else {
            observer.say(
                "warning: there is no manifest (.mf), so the files are not checked against digests".into(),
            );
            return Ok(Digests::new());
        };

        let digests = manifest::read(&listing.text()?)
            .map_err(|why| Error::invalid(format!("the manifest {} cannot be read: {why}", listing.name)))?;
        for member in [&self.descriptor].into_iter().chain(media.flat_map(|medium| &medium.files)) {
            let Some(digest) = digests.get(&member.name) else {
                observer.say(format!("warning: the manifest has no digest of {}", member.name));
                continue;
            };

            let matches = member.open().and_then(|file| digest.matches(observer.checking(file)));
            if !matches.map_err(|error| Error::file(&member.file, &error))? {
                return Err(Error::invalid(format!(
                    "{} does not match its digest in the manifest",
                    member.name
                ))
                .remedy(format!("{COPY_AGAIN}; if you edited it, remove its line from {}", listing.name)));
            }

            observer.say(format!("{} matches the manifest.", member.name));
        }

        Ok(digests)
    }

    /// The manifest that is named like the descriptor, or else any in the archive.
    fn find_manifest(&self) -> Result<Option<PackageFile>> {
        let usual_name = Path::new(&self.descriptor.name).with_extension("mf");
        if let Some(file) = self.folder.find(&usual_name.to_string_lossy())? {
            return Ok(Some(file));
        }

        let Folder::Archive(members) = &self.folder else { return Ok(None) };
        let is_manifest =
            |member: &&PackageFile| member.name.ends_with(".mf") && !member.name.starts_with("._");
        Ok(members.values().find(is_manifest).cloned())
    }
}

/// Whether a member is sparse, and so lacks the holes of its file. bsdtar writes such members by default, and
/// pax marks them as regular files.
fn is_sparse(entry: &mut tar::Entry<'_, fs::File>) -> io::Result<bool> {
    let kind = entry.header().entry_type();
    if !kind.is_file() {
        return Ok(kind.is_gnu_sparse());
    }
    let mut records = entry.pax_extensions()?.into_iter().flatten().flatten();
    Ok(records.any(|record| record.key_bytes().starts_with(b"GNU.sparse.")))
}

/// The regular files of a tar archive, without their directories.
fn members(archive: &PackageFile) -> io::Result<Vec<PackageFile>> {
    let mut tar = tar::Archive::new(fs::File::open(&archive.file)?);
    let mut members = Vec::new();
    for (count, entry) in tar.entries_with_seek()?.enumerate() {
        let mut entry = entry?;
        let name = composed(&entry.path()?.file_name().unwrap_or_default().to_string_lossy());
        let range = entry.raw_file_position()..entry.raw_file_position().saturating_add(entry.size());

        if count == MEMBERS_MAX {
            return Err(io::Error::other(format!("it has more than {MEMBERS_MAX} members")));
        }

        if is_sparse(&mut entry)? {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!("it stores {name} as a sparse file"),
            ));
        }

        if !entry.header().entry_type().is_file() {
            continue;
        }
        if range.end > archive.range.end {
            return Err(io::Error::other(format!("it ends within {name}")));
        }

        members.push(PackageFile { name, file: archive.file.clone(), range });
    }

    Ok(members)
}

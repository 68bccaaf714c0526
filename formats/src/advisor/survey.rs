//! Analyses a folder of packages, and ranks them.

use std::{
    fs,
    path::{Path, PathBuf},
};

use scp_model::Name;
use serde::Serialize;

use super::report::{Analysis, Capacity, Severity};
use crate::{Error, Result};

/// Archive formats, including unreadable ones, which the report then mentions.
const ARCHIVES: [&str; 15] = [
    ".zip", ".tar", ".tar.gz", ".tgz", ".tar.zst", ".war", ".jar", ".ear", ".whl", ".tar.bz2", ".tar.xz",
    ".7z", ".rar", ".deb", ".rpm",
];
/// Transliterations of Portuguese, Spanish and Greek letters for use in names.
const LETTERS: &str = "áàâãαά=a β=v ç=c γ=g δ=d éèêεέ=e ζ=z θ=th íïηήιίϊΐ=i κ=k λ=l μ=m ñν=n ξ=x óòôõοόωώ=o π=p ρ=r σς=s τ=t \
    úü=u υύϋΰ=y φ=f χ=ch ψ=ps \u{300}\u{301}\u{302}\u{303}\u{308}\u{327}=";
const DUMPS: [&str; 7] = [".sql", ".sql.gz", ".sql.xz", ".sql.zst", ".sql.zip", ".sql.bz2", ".dump"];
const DOCUMENTS: [&str; 8] = [".md", ".pdf", ".csv", ".ods", ".odt", ".xlsx", ".docx", ".xls"];
/// File and directory names that show that a folder is one application, rather than a collection of packages.
const PARTS: [&str; 14] = [
    "src",
    "public",
    "public_html",
    "htdocs",
    "www",
    "web",
    "WEB-INF",
    "META-INF",
    "lib",
    "app",
    "config",
    "vendor",
    "dist",
    "backend",
];

/// A package in a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundPackage {
    pub package: PathBuf,
    /// The dump next to the package, such as `NAME.sql` or `NAME.sql.gz`.
    pub dump: Option<PathBuf>,
}

impl FoundPackage {
    /// The package's file name, transliterated to Latin letters without accents.
    pub fn latin_name(&self) -> Option<Name> {
        let file = self.package.file_name()?.to_string_lossy().to_lowercase();
        // This Greek digraph does not follow from its single letters.
        let file = file.replace("ου", "ou").replace("ού", "ou");
        let latin: String = file.chars().map(transliterate).collect();
        crate::prepare::archive_name(&latin)
    }
}

fn transliterate(letter: char) -> String {
    let mut rules = LETTERS.split_whitespace().filter_map(|rule| rule.split_once('='));
    match rules.find(|(from, _)| from.contains(letter)) {
        Some((_, to)) => to.to_owned(),
        None => letter.to_string(),
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Folder {
    /// The folder's directories and archives.
    pub members: Vec<FoundPackage>,
    /// Whether the folder has several packages, and nothing else except dumps and documents.
    pub is_collection: bool,
}

pub fn list_folder(folder: &Path) -> Result<Folder> {
    let entries = fs::read_dir(folder).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
    let entries = entries.map_err(|error| Error::unreadable(folder, &error))?;
    let mut names: Vec<String> =
        entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.retain(|name| {
        !name.starts_with('.') && !["__MACOSX", "Thumbs.db", "desktop.ini"].contains(&&**name)
    });
    names.sort();

    let mut members = Vec::new();
    let mut is_application = false;
    for name in names.iter().filter(|name| stem(name, &DUMPS).is_none()) {
        let package = folder.join(name);
        let package_stem = if package.is_dir() { Some(name.to_lowercase()) } else { stem(name, &ARCHIVES) };
        is_application |= PARTS.contains(&&**name) || (package_stem.is_none() && !is_document(name));

        if package_stem.is_some() {
            let dump =
                names.iter().find(|other| stem(other, &DUMPS) == package_stem).map(|dump| folder.join(dump));
            members.push(FoundPackage { package, dump });
        }
    }

    Ok(Folder { is_collection: !is_application && members.len() > 1, members })
}

/// The name in lower case and without its ending, if that is one of `endings`.
fn stem(name: &str, endings: &[&str]) -> Option<String> {
    endings.iter().find_map(|ending| Some(name.to_lowercase().strip_suffix(ending)?.to_owned()))
}

/// Whether a file may accompany a collection of packages, rather than being part of an application.
fn is_document(name: &str) -> bool {
    stem(name, &DOCUMENTS).is_some()
        || (name.ends_with(".txt") && name != "requirements.txt")
        || ((name.ends_with(".html") || name.ends_with(".json"))
            && !["index.html", "package.json", "composer.json", "index.json"].contains(&name))
}

#[derive(Debug, Clone, Serialize)]
pub struct Skipped {
    pub package: String,
    pub error: String,
}

#[derive(Debug, Clone, Serialize)]
pub struct Survey {
    /// The applications, sorted by least effort, then least risk, then fewest warnings.
    pub applications: Vec<Analysis>,
    /// The total capacity of all applications.
    pub capacity: Capacity,
    /// What could not be analysed.
    pub skipped: Vec<Skipped>,
}

impl Survey {
    pub fn new(mut applications: Vec<Analysis>, skipped: Vec<Skipped>) -> Self {
        applications.sort_by_key(|application| {
            (
                application.effort,
                application.risk,
                application.findings.iter().filter(|finding| finding.severity != Severity::Note).count(),
            )
        });

        let sum = |part: fn(&Capacity) -> u64| {
            applications.iter().map(|application| part(&application.capacity)).fold(0, u64::saturating_add)
        };

        let capacity = Capacity {
            vcpus: sum(|capacity| capacity.vcpus),
            memory_mib: sum(|capacity| capacity.memory_mib),
            storage_mib: sum(|capacity| capacity.storage_mib),
            basis: "An estimate from default and stated sizes and from the sizes of dumps, not from measured load. It \
                    includes replicas, but no backups and no spare server."
                .to_owned(),
        };
        Self { applications, capacity, skipped }
    }
}

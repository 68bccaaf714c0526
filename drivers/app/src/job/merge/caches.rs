//! Clears what a framework has compiled from the old package, because it would go on serving that.
//!
//! Only files of a compiled type in a known directory are cleared, so an upload stays where it is. They are deleted if the
//! package proves that the directory is its framework's, and are otherwise saved like the losing version of a conflict.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use scp_host::context::Context;

use super::{
    APP, HOME, Merge,
    manifest::{Entry, Files, Manifest, StoredPath},
    move_to,
};

/// Each cache, and the file of a package that proves which framework writes there.
const CACHES: [(&str, &str); 11] = [
    (".next/cache", ".next/BUILD_ID"),
    (".next/server", ".next/BUILD_ID"),
    (".next/standalone/.next/cache", ".next/BUILD_ID"),
    (".next/standalone/.next/server", ".next/BUILD_ID"),
    ("app/cache", "app/AppKernel.php"),
    ("bootstrap/cache", "artisan"),
    ("storage/framework/views", "artisan"),
    ("templates_c", "vendor/smarty/smarty"),
    ("tmp/cache", "bin/rails"),
    ("tmp/cache", "bin/cake"),
    ("var/cache", "vendor/symfony/http-kernel"),
];
/// Extensions of compiled files. The entries of a key-value cache have none.
const COMPILED: [&str; 16] = [
    "", "body", "cache", "css", "htm", "html", "js", "json", "lock", "map", "meta", "php", "rsc", "ser",
    "tpl", "xml",
];
/// A name that contains one of these holds data, also inside a cache.
const DATA: [&str; 3] = ["attachment", "session", "upload"];

/// Whether a file at `path` belongs to one build.
pub(super) fn is_compiled(path: &Path) -> bool {
    let Some(rest) = CACHES.iter().find_map(|(dir, _)| path.strip_prefix(dir).ok()) else { return false };
    let extension = rest.extension().unwrap_or_default();

    // A page of Next.js is named after its route, which may well be `/upload`. All of its pages have an extension.
    let is_data = if path.starts_with(".next") {
        extension.is_empty() && !path.iter().any(|name| name == "cache")
    } else {
        has_data_name(rest)
    };
    let is_hidden = rest.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    !is_data && !is_hidden && COMPILED.iter().any(|compiled| extension == *compiled)
}

fn has_data_name(path: &Path) -> bool {
    let name = path.to_string_lossy().to_lowercase();
    DATA.iter().any(|word| name.contains(word))
}

impl Merge<'_> {
    /// Clears the compiled files that no package has. Returns lines for the log.
    pub(super) fn clear_caches(&self, manifest: &Manifest, package: &Files) -> io::Result<Vec<String>> {
        let app = self.tree.join(APP);
        let mut notes = Vec::new();

        for (dir, _) in CACHES {
            let proves = |(cache, proof): &(&str, &str)| {
                *cache == dir && package.contains_key(&StoredPath(PathBuf::from(*proof)))
            };
            let is_proven = CACHES.iter().any(proves);

            let mut files = files_below(&app, Path::new(dir)).context(dir)?;
            files.retain(|path| is_compiled(&path.0) && !manifest.versions.contains_key(path));
            let mut saved = 0;
            for path in &files {
                let file = app.join(&path.0);
                if is_proven && !has_data_name(&path.0) {
                    fs::remove_file(&file)?;
                } else {
                    move_to(&file, &self.tree.join(HOME).join(self.saved(path)))?;
                    saved += 1;
                }
            }

            if !files.is_empty() {
                notes.push(format!(
                    "{dir}: {} files of the last release's cache are cleared, of which {saved} are saved in conflicts/ in the home directory",
                    files.len()
                ));
            }
        }

        Ok(notes)
    }
}

/// Lists the regular files below `dir` of `app`. It follows no link, which could lead to the application's data.
fn files_below(app: &Path, dir: &Path) -> io::Result<Vec<StoredPath>> {
    let mut above = app.to_owned();
    for name in dir {
        above.push(name);
        if Entry::read(&above)? != Entry::Directory {
            return Ok(Vec::new());
        }
    }

    let mut files = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for child in fs::read_dir(app.join(&dir))? {
            let child = child?;
            let kind = child.file_type()?;
            if kind.is_dir() {
                pending.push(dir.join(child.file_name()));
            } else if kind.is_file() {
                files.push(StoredPath(dir.join(child.file_name())));
            }
        }
    }

    Ok(files)
}

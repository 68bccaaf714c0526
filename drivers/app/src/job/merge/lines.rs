//! Merges a text file that the package and the application have both changed.
//!
//! That needs the old package's text, of which the manifest has only the digest. The job that stages a release has the live
//! release's package, and stores both packages' texts on the share. The merge itself, and a merge back, find them there.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use scp_host::file::names;

use super::{
    Merge,
    manifest::{Entry, Manifest, StoredPath},
};

/// Texts of packages, each named by its digest.
const TEXTS: &str = "merge/texts";
const TEXT_BYTES_MAX: u64 = 512 << 10;
/// The time of a comparison can grow with the square of the number of lines.
const LINES_MAX: usize = 10_000;

impl Merge<'_> {
    /// Returns the text with both sides' changes, or `None` if they overlap, or if a version is missing or is no text.
    pub(super) fn merge_lines(&self, path: &StoredPath, old: &Entry) -> io::Result<Option<Vec<u8>>> {
        let in_base = self.base.map(|base| base.join(&path.0));
        let is_old = |file: &PathBuf| Entry::read(file).is_ok_and(|entry| entry.has_content_of(old));
        let Some(old_file) = self.text_file(old).into_iter().chain(in_base).find(is_old) else {
            return Ok(None);
        };

        let Some(old) = read_text(&old_file)? else { return Ok(None) };
        let Some(own) = read_text(&self.tree.join(super::APP).join(&path.0))? else { return Ok(None) };
        let Some(new) = read_text(&self.package.join(&path.0))? else { return Ok(None) };
        let Ok(merged) = diffy::merge_bytes(&old, &own, &new) else { return Ok(None) };
        let breaks_json = is_json(&own) && !is_json(&merged);
        if breaks_json || set_the_same_name(&old, &own, &new) {
            return Ok(None);
        }

        fs::create_dir_all(self.tree.join(TEXTS))?;
        for text in [old, new] {
            let file = self.text_file(&Entry::of_text(&text)).expect("a text is a file");
            fs::write(file, text)?;
        }
        Ok(Some(merged))
    }

    /// Whether the application's file still has at least half of the lines of the package's.
    pub(super) fn is_patched(&self, path: &StoredPath) -> io::Result<bool> {
        let in_package = self.package.join(&path.0);
        if !fs::symlink_metadata(&in_package)?.is_file() {
            return Ok(false);
        }
        let Some(original) = read_text(&in_package)? else { return Ok(false) };
        let Some(own) = read_text(&self.tree.join(super::APP).join(&path.0))? else { return Ok(false) };

        let own: BTreeSet<&[u8]> = lines(&own).collect();
        let original: BTreeSet<&[u8]> = lines(&original).filter(|line| !line.is_empty()).collect();
        Ok(2 * original.intersection(&own).count() >= original.len())
    }

    /// Deletes the texts that belong to neither package of the merge that `manifest` has started.
    pub(super) fn prune_texts(&self, manifest: &Manifest) -> io::Result<()> {
        let dir = self.tree.join(TEXTS);
        let versions = manifest.accepted.keys().flat_map(|path| manifest.versions_of(path));
        let needed: Vec<PathBuf> = versions.filter_map(|version| self.text_file(version)).collect();

        for name in names(&dir)? {
            let file = dir.join(name);
            if !needed.contains(&file) {
                crate::tree::remove_any(&file)?;
            }
        }
        Ok(())
    }

    fn text_file(&self, entry: &Entry) -> Option<PathBuf> {
        let Entry::File { sha256, .. } = entry else { return None };
        Some(self.tree.join(TEXTS).join(sha256))
    }
}

fn read_text(file: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut text = Vec::new();
    File::open(file)?.take(TEXT_BYTES_MAX + 1).read_to_end(&mut text)?;

    let is_small = text.len() as u64 <= TEXT_BYTES_MAX && lines(&text).count() <= LINES_MAX;
    let is_binary = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    let is_text = is_small && !text.iter().any(is_binary) && !text.starts_with(b"%PDF");
    Ok(is_text.then_some(text))
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii)
}

fn is_json(text: &[u8]) -> bool {
    serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok()
}

/// Whether both sides give one setting a value in different places, so that the package's could override the application's.
fn set_the_same_name(old: &[u8], own: &[u8], new: &[u8]) -> bool {
    !names_set_only_in(own, [old, new]).is_disjoint(&names_set_only_in(new, [old, own]))
}

/// The names in those lines of `text` that the `others` lack, and that look like `NAME = …`, `NAME: …` or `define(NAME, …`.
fn names_set_only_in<'a>(text: &'a [u8], others: [&'a [u8]; 2]) -> BTreeSet<&'a [u8]> {
    let known: BTreeSet<&[u8]> = others.into_iter().flat_map(lines).collect();

    let mut names = BTreeSet::new();
    for line in lines(text).filter(|line| !known.contains(line)) {
        if let Some(end) = line.iter().position(|byte| b"=:,".contains(byte)) {
            names.insert(line[..end].trim_ascii());
        }
    }
    names
}

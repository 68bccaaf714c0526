//! Merges a package into an application's persistent files: a three-way merge by content, against the package that was
//! merged last.
//!
//! ```text
//!  plan ─▶ copy new files to merge/ ─▶ sync ─▶ record both versions ─▶ rename each into place ─▶ sync ─▶ record the package
//! ```
//! # Guarantees
//! - No file that the application wrote is deleted. The losing version of a conflict is saved in the home directory.
//! - A conflict that is refused, and a full share, change nothing.
//! - After a crash at any point, a merge with either package gives the same result as without the crash.
//! - A merge back to the package before undoes the resolution of conflicts, so a failed release leaves the files as they were.
//! - It runs as the sandbox's user, in a `chroot` with nothing but the package and the persistent files.

mod changes;
mod manifest;
mod plan;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::SystemTime,
};

use rustix::{
    fs::{FlockOperation, flock},
    mount::{MountFlags, mount_bind, mount_remount},
    thread::{CapabilitySet, CapabilitySets, set_capabilities, set_keep_capabilities},
};
use scp_host::{context::Context, file::ignore_missing};
use scp_model::app::persistence::{Conflicts, DIRECTORY, HOME_DIR};
use serde::{Deserialize, Serialize};

use self::{
    manifest::{Entry, Files, Manifest, Original, StoredPath, read_json, write_json},
    plan::{Action, PYTHON_CACHE, Planner, Step, journals},
};
use super::confine;
use crate::tree::{Tree, remove_any, through};

/// Names of the subdirectories of [`DIRECTORY`].
const APP: &str = "app";
const HOME: &str = "home";
pub(crate) const PATHS: &str = "paths";
/// PHP's sessions, in the home directory.
pub(crate) const SESSIONS: &str = ".sessions";
const MANIFEST: &str = "merge/manifest.json";
/// File with a copy of the package digest in the manifest, so that a restart need not read the manifest's
/// file list. It is absent during a merge.
const MERGED: &str = "merge/merged.json";
/// Files that are being copied, named by their position in the package's list.
const STAGING: &str = "merge/staging";
/// Holds the staged files once all of them are durable, in a directory named after the package.
const STAGED: &str = "merge/staged";
const FILE_LIST: &str = "files.json";
/// Maximum number of conflicts named in an instance's last message, which has little space. The log lists the
/// rest.
const CONFLICTS_NAMED_MAX: usize = 5;

/// Runs a [`Merge`] in its `chroot`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MergeJob {
    /// An empty directory, which becomes the root of the `chroot`.
    pub(crate) scratch: PathBuf,
    pub(crate) share: PathBuf,
    pub(crate) owner: u32,
    pub(crate) package: PathBuf,
    pub(crate) operation: Operation,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Does the slow part of a merge, while the application runs. Returns a [`Report`].
    Stage(Release),
    /// Merges the release into the persistent files. Returns a [`Report`].
    Merge(Release),
    /// Returns what the application has written.
    ListChanges,
    /// Lists the files written to the persistent root directory of image `id`, except for the absolute paths in `omitted`.
    ListRoot { id: String, omitted: Vec<PathBuf> },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Release {
    /// The digest of the release's package.
    pub(crate) code: String,
    pub(crate) conflicts: Conflicts,
    /// A name, unique to this merge, for the directory in which the losing versions of conflicts are saved.
    pub(crate) label: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Lines for the instance's log.
    pub(crate) notes: Vec<String>,
    /// The reason if the merge was refused, in which case nothing was changed.
    pub(crate) refusal: Option<String>,
}

impl MergeJob {
    /// Runs the job and returns its result as JSON.
    pub(super) fn run(&self) -> io::Result<String> {
        let tree = Tree::without_links(&self.share, Some(self.owner))?.make_dirs(DIRECTORY)?;
        for (from, name, flags) in [
            (through(&tree), "tree", MountFlags::empty()),
            (self.package.clone(), "package", MountFlags::RDONLY),
        ] {
            let at = self.scratch.join(name);
            fs::create_dir(&at)?;
            mount_bind(from, &at)?;
            mount_remount(&at, MountFlags::BIND | MountFlags::NOSUID | MountFlags::NODEV | flags, "")?;
        }

        // Keep the capabilities, because the merge must write to directories that installers have made
        // read-only.
        set_keep_capabilities(true)?;
        confine(&self.scratch, self.owner)?;

        let kept = CapabilitySet::DAC_OVERRIDE;
        set_capabilities(
            None,
            CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() },
        )?;

        let tree = Path::new("/tree");
        let package = Path::new("/package");
        Ok(match &self.operation {
            Operation::Stage(release) => serde_json::to_string(&Merge { tree, package, release }.stage()?),
            Operation::Merge(release) => serde_json::to_string(&Merge { tree, package, release }.merge()?),
            Operation::ListRoot { id, omitted } => {
                serde_json::to_string(&changes::written_to_root(tree, id.as_ref(), Path::new("/"), omitted)?)
            }
            Operation::ListChanges => serde_json::to_string(&changes::list(tree)?),
        }?)
    }
}

/// Makes everything on the file system of `path` durable.
fn sync(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(path)?)?)
}

struct Merge<'a> {
    tree: &'a Path,
    package: &'a Path,
    release: &'a Release,
}

/// A merge whose new files are durable.
struct Ready {
    manifest: Manifest,
    files: Files,
    steps: Vec<Step>,
    /// The copy of each file and link that is to be renamed into place.
    copies: BTreeMap<StoredPath, PathBuf>,
}

impl Merge<'_> {
    fn is_merged(&self) -> bool {
        read_json::<String>(&self.tree.join(MERGED))
            .is_ok_and(|merged| merged.as_ref() == Some(&self.release.code))
    }

    fn stage(&self) -> io::Result<Report> {
        if self.is_merged() {
            return Ok(Report::default());
        }

        let _lock = self.lock()?;
        remove_any(&self.tree.join(STAGED))?;

        let ready = match self.prepare()? {
            Ok(ready) => ready,
            Err(refusal) => return Ok(refusal),
        };

        write_json(&self.tree.join(STAGING).join(FILE_LIST), &ready.files)?;
        fs::create_dir_all(self.tree.join(STAGED))?;
        fs::rename(self.tree.join(STAGING), self.staged())?;
        Ok(Report { notes: vec![format!("{} files are staged", ready.copies.len())], refusal: None })
    }

    fn merge(&self) -> io::Result<Report> {
        let code = &self.release.code;
        let merged = self.tree.join(MERGED);

        if self.is_merged() {
            return Ok(Report::default());
        }

        let _lock = self.lock()?;
        let mut ready = match self.prepare()? {
            Ok(ready) => ready,
            Err(refusal) => return Ok(refusal),
        };

        let notes = self.record_start(&mut ready)?;
        self.apply(&ready, ready.steps.len())?;
        sync(self.tree)?;
        ready.manifest.finish_merge(code, ready.files);
        write_json(&self.tree.join(MANIFEST), &ready.manifest)?;
        write_json(&merged, code)?;
        [self.tree.join(STAGING), self.staged()].iter().try_for_each(|dir| remove_any(dir))?;
        Ok(Report { notes, refusal: None })
    }

    fn staged(&self) -> PathBuf {
        self.tree.join(STAGED).join(&self.release.code)
    }

    /// Where the losing version of a conflict is saved, relative to the home directory.
    fn saved(&self, path: &StoredPath) -> PathBuf {
        Path::new("conflicts").join(&self.release.label).join(&path.0)
    }

    /// Takes the merge lock. Two jobs can overlap: the next release may be staged while a failed one is being
    /// rolled back.
    fn lock(&self) -> io::Result<File> {
        for dir in [Path::new(APP), &Path::new(HOME).join(SESSIONS), Path::new("merge")] {
            fs::create_dir_all(self.tree.join(dir))?;
        }
        let file = File::create(self.tree.join("merge/lock"))?;
        flock(&file, FlockOperation::LockExclusive)?;
        Ok(file)
    }

    fn prepare(&self) -> io::Result<Result<Ready, Report>> {
        let mut manifest = Manifest::read(&self.tree.join(MANIFEST))?;
        let staging = self.tree.join(STAGING);
        let files = match read_json::<Files>(&self.staged().join(FILE_LIST))? {
            Some(files) => files,
            None => manifest::list(self.package)?,
        };
        let app = self.tree.join(APP);

        let conflicts = self.release.conflicts;
        let is_undo = manifest.previous.as_ref() == Some(&self.release.code);
        let planner =
            Planner { tree: self.tree, app: &app, manifest: &manifest, package: &files, conflicts, is_undo };
        let (steps, adopted) = planner.plan()?;
        for (path, before) in adopted {
            manifest.adopted.entry(path).or_insert(before);
        }

        if conflicts == Conflicts::Refuse && steps.iter().any(Step::is_conflict) {
            return Ok(Err(refusal(&steps)));
        }

        remove_any(&staging)?;
        // Use `create_dir_all`: during a failover of the share, `create_dir` can report that the directory it
        // has just created already exists.
        fs::create_dir_all(&staging)?;

        let needs_copy =
            |step: &&Step| matches!(step.action, Action::Replace | Action::Displace | Action::Keep);
        let needed: std::collections::BTreeSet<&StoredPath> =
            steps.iter().filter(needs_copy).map(|step| &step.path).collect();

        let mut copies = BTreeMap::new();
        for (index, (path, entry)) in files.iter().enumerate() {
            if *entry == Entry::Directory || !needed.contains(path) {
                continue;
            }

            let mut copy = self.staged().join(index.to_string());
            if copy.symlink_metadata().is_err() {
                copy = staging.join(index.to_string());
                // If the copy fails, delete the staged files, so that the live release is not left with a
                // full share.
                let copied = self.copy(path, entry, &copy).inspect_err(|_| drop(remove_any(&staging)));
                copied.context(path.0.display())?;
            }
            copies.insert(path.clone(), copy);
        }

        sync(self.tree)?;
        Ok(Ok(Ready { manifest, files, steps, copies }))
    }

    fn copy(&self, path: &StoredPath, entry: &Entry, to: &Path) -> io::Result<()> {
        if let Entry::Link(target) = entry {
            return symlink(&target.0, to);
        }

        let from = self.package.join(&path.0);
        fs::copy(&from, to)?;

        // The modification time must change, or browsers and compilers would keep using their cached version.
        let old = fs::symlink_metadata(self.tree.join(APP).join(&path.0))
            .and_then(|metadata| metadata.modified())
            .ok();
        let new = fs::metadata(from)?.modified()?;
        File::open(to)?.set_modified(if old >= Some(new) { SystemTime::now() } else { new })
    }

    /// Records the start of the merge in the manifest. Returns lines for the log.
    fn record_start(&self, ready: &mut Ready) -> io::Result<Vec<String>> {
        let mut notes = vec![format!("merging the package: {} paths change", ready.steps.len())];
        ready.manifest.start_merge(&self.release.code, &ready.files);

        for step in ready.steps.iter().filter(|step| step.is_conflict()) {
            let path = step.path.0.display();
            let saved = self.saved(&step.path);
            let at = Path::new(HOME_DIR).join(&saved);
            let (original, note) = match step.action {
                Action::Displace if step.found == Entry::Absent => (Original::Deleted, "is back".to_owned()),
                Action::Displace => {
                    let note = format!("is replaced; the application's version is in {}", at.display());
                    (Original::Saved(StoredPath(Path::new(HOME).join(saved))), note)
                }
                _ if ready.copies.contains_key(&step.path) => {
                    (Original::Kept, format!("is kept; the package's version is in {}", at.display()))
                }
                _ => (Original::Kept, "is kept".to_owned()),
            };

            ready.manifest.resolved.entry(step.path.clone()).or_insert(original);
            notes.push(format!("conflict: {path} {note}"));
        }

        ignore_missing(fs::remove_file(self.tree.join(MERGED)))?;
        write_json(&self.tree.join(MANIFEST), &ready.manifest)?;
        Ok(notes)
    }

    /// Executes the first `count` steps.
    fn apply(&self, ready: &Ready, count: usize) -> io::Result<()> {
        let steps = &ready.steps[..count];
        steps.iter().try_for_each(|step| self.execute(ready, step).context(step.path.0.display()))?;

        for step in steps.iter().rev().filter(|step| step.action == Action::RemoveIfEmpty) {
            let dir = self.tree.join(APP).join(&step.path.0);
            remove_any(&dir.join(PYTHON_CACHE))?;

            match fs::remove_dir(&dir) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::ResourceBusy
                    ) => {}
                removed => ignore_missing(removed).context(step.path.0.display())?,
            }
        }

        Ok(())
    }

    fn execute(&self, ready: &Ready, step: &Step) -> io::Result<()> {
        let at = self.tree.join(APP).join(&step.path.0);
        let copy = ready.copies.get(&step.path);
        let saved = self.tree.join(HOME).join(self.saved(&step.path));
        match (step.action, ready.manifest.resolved.get(&step.path)) {
            (Action::RemoveIfEmpty, _) => return Ok(()),
            (Action::Keep, _) => return copy.map_or(Ok(()), |copy| move_to(copy, &saved)),
            (Action::Restore, Some(Original::Saved(original))) => {
                return remove_any(&at).and_then(|()| move_with_journals(&self.tree.join(&original.0), &at));
            }
            (Action::Restore, _) => return remove_any(&at),
            (Action::Displace, _) if step.found != Entry::Absent => move_with_journals(&at, &saved)?,
            // Check again: a task of the old release may have written the file since the plan was made.
            (Action::Replace, _) if ![&step.found, &Entry::Absent].contains(&&Entry::read(&at)?) => {
                move_with_journals(&at, &saved)?;
            }
            (Action::Displace | Action::Replace, _) => {}
        }

        match copy {
            Some(copy) if step.found == Entry::Directory => remove_any(&at).and_then(|()| move_to(copy, &at)),
            Some(copy) => move_to(copy, &at),
            None if ready.files.contains_key(&step.path) => {
                remove_any(&at).and_then(|()| fs::create_dir_all(&at))
            }
            None => remove_any(&at),
        }
    }
}

fn move_to(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            to.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::rename(from, to))
        }
        moved => moved,
    }
}

/// Moves a file together with its SQLite journals. A database without its journals loses rows, and a database
/// with another's journals is corrupted.
fn move_with_journals(from: &Path, to: &Path) -> io::Result<()> {
    move_to(from, to)?;
    journals(from).iter().zip(journals(to)).try_for_each(|(from, to)| ignore_missing(fs::rename(from, to)))
}

fn refusal(steps: &[Step]) -> Report {
    let conflicts: Vec<&Step> = steps.iter().filter(|step| step.is_conflict()).collect();
    let note = |step: &&Step| {
        let verb = if step.found == Entry::Absent { "deleted" } else { "written" };
        format!("conflict: the package changes {}, which the application has {verb}", step.path.0.display())
    };

    let shown = if conflicts.len() > CONFLICTS_NAMED_MAX + 1 { CONFLICTS_NAMED_MAX } else { conflicts.len() };
    let named = conflicts.iter().take(shown).map(|conflict| conflict.path.0.display().to_string());
    let more = conflicts.len().checked_sub(shown).filter(|more| *more > 0);
    let named: Vec<String> = named.chain(more.map(|more| format!("{more} more"))).collect();
    let refusal = format!(
        "the package and the application have changed the same files. Add --conflicts package or --conflicts keep; \
         the other versions are saved. The files: {}",
        named.join(", ")
    );
    Report { notes: conflicts.iter().map(note).collect(), refusal: Some(refusal) }
}

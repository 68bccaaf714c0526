//! `scpctl project export`: writes the directory, or continues one that was interrupted.

mod point;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};
use scp_client::v1;
use scp_model::Timestamp;
use serde::{Deserialize, Serialize};

use self::point::{DatabaseCopy, Point};
use super::{
    AUTHORITY, CHECKSUMS, DESCRIPTION, SECRETS, SIGNATURE, UNFINISHED, blocking,
    checksums::{self, Checksums},
    contents::{self, Dumps},
    create_private,
    description::{Description, Item, Secrets},
    partial::{self, Snapshots},
    share_tar::remove_tree,
    terraform,
};
use crate::{
    app::{App, now_ms},
    error::{CliError, Exit, Result},
    output::{bytes, clean, count, quoted},
};

const JOURNAL: &str = "journal.json";
const SCRATCH: &str = "scratch";
const PARTS: &str = "parts";
const README: &str = include_str!("README.txt");

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name or id of the project
    #[arg(id = "project_name", value_name = "PROJECT")]
    name: String,
    /// A new or empty directory, or that of an interrupted export
    dir: PathBuf,
    /// Leave out an app, database, image, lb, share, vm or volume, such as volume/scratch; may be repeated
    #[arg(long, value_name = "KIND/NAME")]
    without: Vec<String>,
    /// Run the engines' clients on this machine; the servers then store no dump
    #[arg(long)]
    direct: bool,
}

/// The progress of an export.
#[derive(Serialize, Deserialize)]
struct Journal {
    project: String,
    /// The name of the export's user in each database.
    login: String,
    /// Written files, keyed by path.
    files: BTreeMap<String, Written>,
    #[serde(default)]
    snapshots: Snapshots,
    /// The ids of the VMs and applications that were running when the export was last started.
    #[serde(default)]
    running: BTreeSet<String>,
    #[serde(default)]
    point: Point,
    /// The copy that is being dumped.
    #[serde(default)]
    copy: Option<DatabaseCopy>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Written {
    version: String,
    sha256: String,
    size_bytes: u64,
    taken_at: v1::Time,
}

#[derive(Serialize)]
struct Report<'a> {
    project: &'a str,
    directory: String,
    /// Total size of the data files.
    size_bytes: u64,
    files: Vec<&'a String>,
    not_exported: &'a [String],
}

/// An export's output directory, locked so that no other export writes to it concurrently.
struct Directory {
    path: PathBuf,
    journal: Journal,
    _lock: File,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let client = app.client().await?;
    let project = client.get_project(&args.name).await?;
    let parts = client.project_export(&project.id).await?;
    let mut description = Description::read(client, project, &parts).await?;
    for object in &args.without {
        description.leave_out(object)?;
        description.not_exported.push(format!("{}: left out with --without", object.replace('/', " ")));
    }
    description.note_omissions(client).await?;
    description.check_names()?;
    description.require_settled()?;
    contents::require_tools(&description.items())?;

    let mut secrets = Secrets { user_data_base64: parts.user_data_base64, ..Secrets::default() };
    secrets.user_data_base64.retain(|name, _| description.vms.iter().any(|vm| vm.name == *name));
    for application in &description.apps {
        secrets.add_app(&application.name, client.app_env(&application.id, None).await?);
    }

    let mut directory = Directory::open(&args.dir, &description.project)?;
    let dumps = Dumps { user: directory.journal.login.clone(), is_direct: args.direct };
    for database in &mut description.databases {
        database.spec.users.retain(|user| !user.starts_with(&dumps.user));
    }
    directory.review_earlier_data(&description, app)?;
    warn_if_running(&description, app);

    let downloaded = tokio::select! {
        downloaded = directory.download_all(&description, &dumps, app) => downloaded,
        Ok(()) = tokio::signal::ctrl_c() => Err(CliError::failed("the export was interrupted")),
    };

    // Run every cleanup step even after a failure, and report the first error.
    directory.delete_copy(app).await;
    let pruned = directory.prune_snapshots(&description.items());
    let ended = directory.journal.snapshots.end(&description.project.id, &downloaded, app).await;
    let removed = dumps.remove_user(&description.project.id, app).await;
    let finished = match downloaded.and(pruned).and(ended).and(removed) {
        Ok(()) => directory.finish(&mut description, &secrets, &parts.authority, app).await,
        Err(error) => Err(error),
    };
    finished.map_err(|error| args.resumable(error))?;
    point::report(&description, app);
    report(args, &description, &directory.journal, app)
}

impl Args {
    fn resumable(&self, mut error: CliError) -> CliError {
        let without: String =
            self.without.iter().map(|omitted| format!(" --without {}", quoted(omitted))).collect();
        let name = quoted(&self.name);
        let dir = quoted(&self.dir.to_string_lossy());
        let direct = if self.direct { " --direct" } else { "" };
        error.why.extend(error.remedy.take());
        error.remedy(format!(
            "to continue after the complete files: scpctl project export {name} {dir}{without}{direct}"
        ))
    }
}

/// A VM or an application, which changes the project's data unless it is stopped.
struct Writer<'a> {
    id: &'a String,
    name: &'a str,
    is_stopped: bool,
}

fn writers(description: &Description) -> impl Iterator<Item = Writer<'_>> {
    let vms = description.vms.iter().map(|vm| (&vm.id, &vm.name, vm.phase == v1::VmPhase::Stopped));
    let apps =
        description.apps.iter().map(|app| (&app.id, &app.name, app.spec.phase == v1::AppPhase::Stopped));
    vms.chain(apps).map(|(id, name, is_stopped)| Writer { id, name, is_stopped })
}

fn warn_if_running(description: &Description, app: &App) {
    let running: Vec<&str> =
        writers(description).filter(|writer| !writer.is_stopped).map(|writer| writer.name).collect();
    if !running.is_empty() {
        app.out.talk(format!(
            "warning: the export lacks later writes. For a final export, stop these first: {}",
            running.join(", ")
        ));
    }
}

fn report(args: &Args, description: &Description, journal: &Journal, app: &App) -> Result<()> {
    let report = Report {
        project: &description.project.name,
        directory: args.dir.display().to_string(),
        size_bytes: journal.files.values().map(|file| file.size_bytes).sum(),
        files: journal.files.keys().collect(),
        not_exported: &description.not_exported,
    };

    app.out.talk(format!(
        "Exported {} with data ({}). They are not encrypted, and hold secrets. In another city: scpctl project import {}",
        count(report.files.len(), "file"),
        bytes(report.size_bytes),
        quoted(&report.directory)
    ));

    app.out.data(&report, |report| {
        report.not_exported.iter().map(|missing| format!("not exported: {}\n", clean(missing))).collect()
    })
}

fn create_dirs(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn has_only(dir: &Path, names: &[&str]) -> bool {
    let is_named = |entry: fs::DirEntry| names.iter().any(|name| entry.file_name() == *name);
    !dir.exists() || fs::read_dir(dir).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_named)))
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).expect("it is plain data") + "\n"
}

impl Directory {
    fn open(given: &Path, project: &v1::Project) -> Result<Self> {
        let failed = |error: io::Error| CliError::file(given, &error);
        let refused = |why: &str| {
            CliError::new(Exit::Refused, "in_use", format!("{} {why}", given.display()))
                .remedy("name a new directory")
        };

        let path = std::path::absolute(given).map_err(failed)?;
        let lock = create_dirs(&path).and_then(|()| File::open(&path)).map_err(failed)?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) {
            return Err(refused("is being written by another export"));
        }

        let journal = match fs::read(path.join(UNFINISHED).join(JOURNAL)) {
            Ok(bytes) => serde_json::from_slice::<Journal>(&bytes)
                .ok()
                .filter(|journal| journal.files.keys().all(|path| checksums::is_plain_path(path)))
                .ok_or_else(|| refused("has a damaged journal"))?,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            Err(_) if path.join(SIGNATURE).exists() => return Err(refused("has a complete export already")),
            Err(_) => {
                // Without a journal, the directory must be empty, except for the working directories of an
                // export that was killed before it wrote its journal.
                if !has_only(&path, &[UNFINISHED, "lost+found"])
                    || !has_only(&path.join(UNFINISHED), &[SCRATCH])
                {
                    return Err(refused("is not empty"));
                }

                let login = format!("export-{:08x}", rand::random::<u32>());
                Journal {
                    project: project.id.clone(),
                    login,
                    files: BTreeMap::new(),
                    snapshots: Snapshots::default(),
                    running: BTreeSet::new(),
                    point: Point::default(),
                    copy: None,
                }
            }
        };

        if journal.project != project.id {
            return Err(refused("has an unfinished export of another project"));
        }

        let directory = Self { path, journal, _lock: lock };
        directory.save_journal()?;
        Ok(directory)
    }

    /// An empty directory, on the same file system as the export.
    fn scratch(&self) -> Result<PathBuf> {
        let path = self.path.join(UNFINISHED).join(SCRATCH);
        remove_tree(&path)
            .and_then(|()| create_dirs(&path))
            .map_err(|error| CliError::file(&path, &error))?;
        Ok(path)
    }

    /// Makes a file durable under its final name.
    fn place(&self, from: &Path, name: &str) -> io::Result<()> {
        let to = self.path.join(name);
        let parent = to.parent().expect("it is within the directory");
        File::open(from)?.sync_all()?;
        create_dirs(parent)?;
        fs::rename(from, &to)?;
        let mut dirs = parent.ancestors().take_while(|dir| dir.starts_with(&self.path));
        dirs.try_for_each(|dir| File::open(dir)?.sync_all())
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        let part = self.scratch()?.join(contents::OUTPUT);
        let written = create_private(&part).and_then(|mut file| file.write_all(text.as_bytes()));
        written
            .and_then(|()| self.place(&part, name))
            .map_err(|error| CliError::file(&self.path.join(name), &error))
    }

    fn save_journal(&self) -> Result<()> {
        self.write(&format!("{UNFINISHED}/{JOURNAL}"), &json(&self.journal))
    }

    fn parts(&self) -> Result<PathBuf> {
        let path = self.path.join(UNFINISHED).join(PARTS);
        create_dirs(&path).map_err(|error| CliError::file(&path, &error))?;
        Ok(path)
    }

    /// Discards the data of an interrupted export if a writer was stopped since, because the user then expects its last writes.
    fn review_earlier_data(&mut self, description: &Description, app: &App) -> Result<()> {
        let parts = self.parts()?;
        let journal = &mut self.journal;

        let items = description.items().into_iter();
        let changing = items.filter(|item| matches!(item, Item::Volume(_) | Item::Share(_) | Item::Dump(..)));
        let paths: BTreeSet<String> = changing.map(|item| item.path()).collect();
        let files = journal.files.iter_mut().filter(|(path, _)| paths.contains(*path)).map(|(_, file)| file);
        if let Some(writer) =
            writers(description).find(|writer| writer.is_stopped && journal.running.contains(writer.id))
        {
            app.out.talk(format!(
                "{} was stopped meanwhile, so disks, shares and dumps start again.",
                writer.name
            ));
            files.for_each(|written| written.version.clear());
            journal.snapshots.forget_all(&parts);
            journal.point = Point::default();
        } else if let Some(oldest) = files.map(|file| file.taken_at.0).chain(journal.snapshots.oldest()).min()
        {
            app.out.talk(format!(
                "warning: data from the interrupted export can lack the writes since {}. For current data, name a new directory",
                v1::Time(oldest)
            ));
        }

        journal.running = writers(description)
            .filter(|writer| !writer.is_stopped)
            .map(|writer| writer.id.clone())
            .collect();
        self.save_journal()
    }

    fn missing<'a>(&self, items: &[Item<'a>]) -> Vec<Item<'a>> {
        let is_missing = |item: &Item<'_>| {
            self.journal.files.get(&item.path()).is_none_or(|file| file.version != item.version())
        };
        items.iter().copied().filter(is_missing).collect()
    }

    fn prune_snapshots(&mut self, items: &[Item<'_>]) -> Result<()> {
        let missing = self.missing(items);
        let parts = self.parts()?;
        self.journal.snapshots.prune(&missing, &parts);
        self.save_journal()
    }

    async fn download_all(&mut self, description: &Description, dumps: &Dumps, app: &App) -> Result<()> {
        let items = description.items();
        let project = &description.project.id;
        self.delete_copy(app).await;
        self.remove_obsolete(&items)?;
        self.prune_snapshots(&items)?;

        let lost = self.journal.snapshots.lost(project, app).await?;
        self.forget_snapshots(&lost, &items)?;
        self.review_point(description, app).await?;

        let missing = self.missing(&items);
        let instant = self.journal.snapshots.request(project, &missing, app).await?;
        self.save_journal()?;
        self.fix_point(description, instant, app).await?;

        let renewals = partial::renew(project, self.journal.snapshots.operation.clone(), app);
        tokio::select! {
            downloaded = Box::pin(self.download_each(project, &items, dumps, app)) => downloaded,
            ended = renewals => ended,
        }
    }

    /// Downloads the files. One that fails does not stop the others.
    async fn download_each(
        &mut self,
        project: &str,
        items: &[Item<'_>],
        dumps: &Dumps,
        app: &App,
    ) -> Result<()> {
        let mut failures = Vec::new();
        let mut lost = Vec::new();
        for (item, number) in items.iter().zip(1..) {
            let title = format!("[{number}/{}] {}", items.len(), item.path());
            if let Some(taken_at) = self.intact_since(*item, app).await {
                app.out.talk(format!("{title}: complete since {taken_at}"));
                continue;
            }

            let moment =
                self.journal.snapshots.of(*item).map(|snapshot| format!(", as of {}", snapshot.taken_at));
            app.out.talk(format!("{title}{}", moment.unwrap_or_default()));

            match self.download(*item, dumps, app).await {
                Ok(()) => {}
                Err(error) if error.exit == Exit::Denied => return Err(error),
                Err(error) => {
                    if error.exit == Exit::NotFound {
                        self.journal.snapshots.ensure_not_cancelled(project, app).await?;
                    }
                    app.out.talk(format!("{title} failed: {}", error.what));
                    if error.exit == Exit::NotFound
                        && let Some(snapshot) = self.journal.snapshots.of(*item)
                    {
                        lost.push(snapshot.clone());
                    }
                    failures.push((item.object(), error));
                }
            }
        }

        self.forget_snapshots(&lost, items)?;
        let Some((object, first)) = failures.first() else { return Ok(()) };

        let what = format!("the export lacks {}", count(failures.len(), "file"));
        let mut error = CliError::new(first.exit, "incomplete", what);
        for (object, failure) in &failures {
            error.why.push(format!("{object}: {}", failure.what));
            error.why.extend(failure.why.iter().chain(&failure.remedy).map(|line| format!("  {line}")));
        }

        Err(error.because(format!("to do without one, add for example: --without {object}")))
    }

    /// Forgets expired or lost snapshots, so that new ones are taken. Files already downloaded from
    /// them are replaced too, because a VM's disks must be from the same moment.
    fn forget_snapshots(&mut self, lost: &[v1::ExportSnapshot], items: &[Item<'_>]) -> Result<()> {
        let parts = self.parts()?;
        for snapshot in lost {
            for item in items {
                if self.journal.snapshots.of(*item).is_some_and(|taken| taken.id == snapshot.id)
                    && let Some(written) = self.journal.files.get_mut(&item.path())
                {
                    written.version.clear();
                }
            }
            self.journal.snapshots.forget(&snapshot.id, &parts);
        }

        self.save_journal()
    }

    /// Removes the files of objects that were deleted or left out since the interruption.
    fn remove_obsolete(&mut self, items: &[Item<'_>]) -> Result<()> {
        let wanted: BTreeSet<String> = items.iter().map(|item| item.path()).collect();
        for path in
            self.journal.files.keys().filter(|file| !wanted.contains(*file)).map(|file| self.path.join(file))
        {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(CliError::file(&path, &error));
                }
                Ok(()) | Err(_) => {}
            }
        }

        self.journal.files.retain(|path, _| wanted.contains(path));
        self.save_journal()
    }

    async fn intact_since(&self, item: Item<'_>, app: &App) -> Option<v1::Time> {
        let written = self.journal.files.get(&item.path()).filter(|file| file.version == item.version())?;
        let file = File::open(self.path.join(item.path())).ok()?;
        let out = app.out;
        let sha256 = blocking(move || checksums::of_file(&file, out)).await.ok()?;
        (sha256 == written.sha256).then_some(written.taken_at)
    }

    async fn download(&mut self, item: Item<'_>, dumps: &Dumps, app: &App) -> Result<()> {
        let copy = self.copy_for(item, app).await?;
        let scratch = self.scratch()?;
        let parts = self.parts()?;
        let out = app.out;

        let snapshot = self.journal.snapshots.of(item);
        let frozen = snapshot.map(|snapshot| snapshot.id.as_str()).or(copy.as_deref());
        let instant = frozen.and(self.journal.point.instant_of(item));
        let taken_at =
            instant.or(snapshot.map(|snapshot| snapshot.taken_at)).unwrap_or(v1::Time(Timestamp(now_ms())));
        tokio::select! {
            downloaded = contents::download(item, frozen, &scratch, &parts, dumps, app) => downloaded?,
            ended = partial::renew(&self.journal.project, copy.clone(), app) => ended?,
        }

        let output = scratch.join(contents::OUTPUT);
        let failed = |error: io::Error| CliError::file(&output, &error);
        let file = File::open(&output).map_err(failed)?;
        let size_bytes = file.metadata().map_err(failed)?.len();
        let sha256 = blocking(move || checksums::of_file(&file, out)).await.map_err(failed)?;

        // Write the journal before moving the file to its final name, so that the journal lists every file
        // even after a crash. A listed file that is missing is downloaded again.
        let held = self.path.join(UNFINISHED).join(contents::OUTPUT);
        fs::rename(&output, &held).map_err(failed)?;
        self.journal
            .files
            .insert(item.path(), Written { version: item.version(), sha256, size_bytes, taken_at });
        self.save_journal()?;
        self.place(&held, &item.path()).map_err(failed)
    }

    async fn finish(
        &self,
        description: &mut Description,
        secrets: &Secrets,
        authority: &str,
        app: &App,
    ) -> Result<()> {
        let files = &self.journal.files;
        description.taken_at = files.iter().map(|(path, file)| (path.clone(), file.taken_at)).collect();
        description.instants = self.journal.point.instants(description);

        let mut list: Checksums =
            files.iter().map(|(path, file)| (path.clone(), file.sha256.clone())).collect();
        let omissions: String =
            description.not_exported.iter().map(|missing| format!("- {missing}\n")).collect();
        for (name, text) in [
            (DESCRIPTION, json(description)),
            (SECRETS, json(secrets)),
            (AUTHORITY, authority.to_owned()),
            ("main.tf", terraform::configuration(description)),
            ("README.txt", format!("{README}{omissions}")),
        ] {
            self.write(name, &text)?;
            list.insert(name.into(), checksums::of_bytes(text.as_bytes()));
        }

        let list = checksums::text(&list);
        let query = v1::ExportSignQuery { checksums: checksums::of_bytes(list.as_bytes()) };
        let signed = app.client().await?.sign_project_export(&description.project.id, &query).await?;
        self.write(CHECKSUMS, &list)?;
        self.write(SIGNATURE, &signed.text)?;

        let removed =
            remove_tree(&self.path.join(UNFINISHED)).and_then(|()| File::open(&self.path)?.sync_all());
        removed.map_err(|error| CliError::file(&self.path, &error))
    }
}

//! The one instant of the running applications' releases, settings, files and databases.
//!
//! The city chooses it just before it takes the snapshots. Each of their databases is then dumped from a copy that is restored to
//! that instant, so a dump can be repeated later with the same result.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use scp_client::{client::ClientError, v1};
use scp_workflow::problem::found;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{
    super::{
        description::{Description, Item, list},
        partial::{self, END_TIMEOUT},
    },
    Directory,
};
use crate::{
    app::{App, now_ms},
    error::{CliError, Result},
};

/// How long a missing dump is still made at the same instant. A database's own backups last longer.
const REPEATABLE_MS: u64 = 24 * 3_600_000;
const END_POLL: Duration = Duration::from_millis(200);

type Application = v1::Resource<v1::App>;

/// What is exported at the instant. The default means that none is chosen yet.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Point {
    /// Absent if the city offers none: without a quorum, or while a server runs release 0.4.
    at: Option<v1::Time>,
    releases: BTreeSet<String>,
    /// The versions of the shares and dumps, keyed by path.
    files: BTreeMap<String, String>,
    /// The ids of the databases whose copy has failed in this command. Their further dumps do not wait for another.
    #[serde(skip)]
    uncopied: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct DatabaseCopy {
    /// The id of the original.
    of: String,
    /// The id of the copy, and of the operation that owns it.
    id: String,
    /// This command has tried to delete the copy, and does not wait for the city again.
    #[serde(skip)]
    is_abandoned: bool,
}

fn running(description: &Description) -> impl Iterator<Item = &Application> {
    description.apps.iter().filter(|application| application.spec.phase != v1::AppPhase::Stopped)
}

/// A fingerprint of an application's code and settings.
fn release(application: &Application) -> String {
    let spec = &application.spec;
    format!("{} {} {:?} {:?}", application.id, application.generation, spec.release, spec.next_release)
}

fn uses(application: &Application, item: Item<'_>) -> bool {
    let spec = &application.spec;
    match item {
        Item::Share(share) => {
            let mut shares = spec.mounts.iter().map(|mount| &mount.share).chain(&spec.persistent_share);
            shares.any(|used| *used == share.name || *used == share.id)
        }
        Item::Dump(database, _) => spec.databases.iter().any(|bound| bound.database.id == database.id),
        Item::Image(_) | Item::Volume(_) | Item::Package(_) | Item::Built(_) => false,
    }
}

/// The shares and dumps of the running applications.
fn data(description: &Description) -> Vec<Item<'_>> {
    let mut items = description.items();
    items.retain(|item| running(description).any(|application| uses(application, *item)));
    items
}

/// Names the instant of the applications that have data, and warns of each one that lacks it.
pub(super) fn report(description: &Description, app: &App) {
    let data = data(description);
    for application in running(description) {
        if !data.iter().any(|item| uses(application, *item)) {
            continue;
        }

        let name = &application.name;
        app.out.note(&match description.instants.get(name) {
            Some(at) => format!("App {name} is exported as of {at}."),
            None => format!(
                "warning: the files and databases of app {name} are not of one instant, so a row may lack its file. Stop it, and export again"
            ),
        });
    }
}

impl Point {
    fn new(description: &Description, at: Option<v1::Time>) -> Self {
        let files = data(description).into_iter().map(|item| (item.path(), item.version())).collect();
        Self { at, releases: running(description).map(release).collect(), files, uncopied: BTreeSet::new() }
    }

    pub(super) fn instant_of(&self, item: Item<'_>) -> Option<v1::Time> {
        if self.files.contains_key(&item.path()) { self.at } else { None }
    }

    /// Lets this command dump the original, and warns of that.
    fn give_up_copy(&mut self, database: &v1::Resource<v1::Database>, cause: ClientError, app: &App) {
        self.uncopied.insert(database.id.clone());
        let error = CliError::from(cause);
        let why = [vec![error.what], error.why].concat().join(": ");
        app.out.note(&format!("warning: database {} is dumped as it is now: {why}", database.name));
    }

    /// The running applications whose files were all taken at the instant.
    pub(super) fn instants(&self, description: &Description) -> BTreeMap<String, v1::Time> {
        let Some(at) = self.at else { return BTreeMap::new() };
        let mut others = data(description);
        others.retain(|item| description.taken_at.get(&item.path()) != Some(&at));

        let whole =
            running(description).filter(|application| !others.iter().any(|item| uses(application, *item)));
        whole.map(|application| (application.name.clone(), at)).collect()
    }
}

impl Directory {
    /// Whether the rest of the applications' data can be downloaded as it was when the export was first started.
    async fn can_keep_point(&self, description: &Description, app: &App) -> bool {
        let point = &self.journal.point;
        let current = Point::new(description, None);
        if point.releases != current.releases || point.files != current.files {
            return false;
        }
        let Some(at) = point.at else { return true };

        let is_recent = now_ms().saturating_sub(at.0.0) < REPEATABLE_MS;
        for item in data(description) {
            let has_source =
                if let Item::Dump(..) = item { is_recent } else { self.journal.snapshots.of(item).is_some() };
            if !has_source && self.intact_since(item, app).await.is_none() {
                return false;
            }
        }
        true
    }

    /// Discards all data of the running applications, unless the rest can still be downloaded as of their instant.
    pub(super) async fn review_point(&mut self, description: &Description, app: &App) -> Result<()> {
        if self.can_keep_point(description, app).await {
            return Ok(());
        }
        if self.journal.point.at.is_some() && !data(description).is_empty() {
            app.out.talk("The applications' shares and dumps start again, at a new instant.");
        }

        let parts = self.parts()?;
        let journal = &mut self.journal;
        for item in data(description) {
            if let Some(written) = journal.files.get_mut(&item.path()) {
                written.version.clear();
            }
            if let Some(id) = journal.snapshots.of(item).map(|snapshot| snapshot.id.clone()) {
                journal.snapshots.forget(&id, &parts);
            }
        }

        journal.point = Point::default();
        journal.snapshots.pinned.clear();
        self.save_journal()
    }

    /// Records the instant of the new snapshots, unless an earlier one holds. The description is older than
    /// that instant, so this fails if an application has changed since.
    pub(super) async fn fix_point(
        &mut self,
        description: &Description,
        at: Option<v1::Time>,
        app: &App,
    ) -> Result<()> {
        if !self.journal.point.releases.is_empty() {
            return Ok(());
        }

        let current = list::<v1::App>(app.client().await?, &description.project.id).await?;
        let current: BTreeSet<String> = current.iter().map(release).collect();
        if let Some(changed) =
            running(description).find(|application| !current.contains(&release(application)))
        {
            return Err(CliError::failed(format!(
                "app {} was changed while the export started",
                changed.name
            )));
        }

        self.journal.point = Point::new(description, at);
        for item in data(description) {
            if let Item::Share(share) = item {
                self.journal.snapshots.pinned.insert(share.id.clone());
            }
        }
        self.save_journal()
    }

    /// The id of the copy from which this item is dumped. A copy that the item does not need is deleted.
    ///
    /// If the city cannot make the copy, the original is dumped, because a project must be able to leave a full or damaged city.
    pub(super) async fn copy_for(&mut self, item: Item<'_>, app: &App) -> Result<Option<String>> {
        if let Item::Dump(database, _) = item
            && let Some(copy) = &self.journal.copy
            && copy.of == database.id
            && !copy.is_abandoned
        {
            return Ok(Some(copy.id.clone()));
        }

        self.delete_copy(app).await;
        let Item::Dump(database, _) = item else { return Ok(None) };
        let Some(at) = self.journal.point.instant_of(item) else { return Ok(None) };
        if self.journal.point.uncopied.contains(&database.id) {
            return Ok(None);
        }

        app.out.talk(format!("Restoring a temporary copy of database {} as of {at}.", database.name));
        let project = self.journal.project.clone();
        let copy = Some(v1::ExportCopy { database: database.id.clone(), at });
        let request = v1::ExportDownloadStart { volumes: Vec::new(), resumes: Vec::new(), copy };
        let id = match app.slow_client().await?.start_export_download(&project, &request).await {
            Ok(operation) => operation.id,
            Err(refusal @ ClientError::Problem(_)) => {
                self.journal.point.give_up_copy(database, refusal, app);
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        self.journal.copy =
            Some(DatabaseCopy { of: database.id.clone(), id: id.clone(), is_abandoned: false });
        self.save_journal()?;

        let download = partial::until_ready(&project, &id, app).await?;
        if download.operation.phase == v1::OperationPhase::Failed
            && let Some(problem) = download.operation.error.clone()
        {
            self.journal.copy = None;
            self.journal.point.give_up_copy(database, ClientError::Problem(Box::new(problem)), app);
            return Ok(None);
        }

        partial::require_running(download)?;
        Ok(Some(id))
    }

    /// Ends the operation of the current copy. After a failure the journal keeps it, for a repeated export.
    pub(super) async fn delete_copy(&mut self, app: &App) {
        let Some(copy) = self.journal.copy.as_mut().filter(|copy| !copy.is_abandoned) else { return };
        copy.is_abandoned = true;

        let ended = timeout(END_TIMEOUT, end(&self.journal.project, &copy.id, app)).await;
        if matches!(ended, Ok(Ok(()))) {
            self.journal.copy = None;
        } else {
            app.out.talk("warning: a database's temporary copy was not deleted. It expires after an hour");
        }
    }
}

/// Ends a copy's operation, and waits for that: a database has one copy at a time.
async fn end(project: &str, id: &str, app: &App) -> Result<()> {
    let client = app.client().await?;
    while let Some(download) = found(client.renew_export_download(project, id).await)?
        && download.operation.phase == v1::OperationPhase::Running
    {
        if download.is_ready {
            client.finish_export_download(project, id).await?;
        } else {
            client.cancel_operation(id).await?;
        }
        sleep(END_POLL).await;
    }
    Ok(())
}

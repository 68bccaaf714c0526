//! Restores from backup targets, and test restores (proofs).
//!
//! ```text
//! load the settings ─▶ select, adapt ─▶ rehearse on a copy of the state ─▶ create as lost ─▶ fill ─▶ publish ─▶ verify
//! ```
//!
//! # Guarantees
//! - Only new and lost objects are filled. An object that exists goes back [in place](in_place) by a switch to new ones.
//! - Names, quotas and space are checked before anything is created.
//! - A new service starts, or admits clients, with the publication. A failure before it deletes all new objects.
//! - A proof is never published, and its end deletes its objects.
//!
//! # Caveats
//! A lost object that has been filled keeps its data after a failure.

mod adapt;
mod class;
mod create;
pub mod data;
mod fill;
pub mod in_place;
mod load;
pub mod moment;
mod moving;
mod proof;
mod schedules;
mod select;
pub mod sessions;
pub(crate) mod verdict;
pub(crate) mod verify;
pub mod volume;

use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    run::Run,
    view::project_reference,
};
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    Name, ProjectId, Subject, Timestamp,
    backup::target::{RepositoryKey, SavedKind, SavedObject},
    command::{Access, SwitchData},
    operation::{OperationKind, OperationUpdate, Workflow},
};
use scp_state::{State, backup_targets::RestorePoint};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::fill::lost_parts;
use self::{create::Creation, fill::Fills, in_place::InPlace, load::Loaded, select::Selection};
use super::workflow;
use crate::texts;

/// Name of the checkpoint that saves [`Fills::instants`], because a later attempt cannot see which data an
/// earlier one has restored.
const INSTANTS: &str = "instants";

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum Purpose {
    /// Restores in place: writes back lost data, and recreates deleted objects.
    Return,
    Copy(Name),
    Proof,
}

/// The parameters of the operation.
#[derive(Serialize, Deserialize)]
pub struct Request {
    target: Name,
    project: ProjectId,
    object: SavedObject,
    purpose: Purpose,
    point: Point,
    /// The time that the user has asked for.
    #[serde(default)]
    to: Option<Timestamp>,
    /// Restore points for the object's services that are backed up separately. If several include the same
    /// share or database, the first determines the time to which it is restored.
    services: Vec<Point>,
    /// Set if the copy replaces the data of the object that has its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_place: Option<InPlace>,
    /// Set if the object is an application that [moves](moving) to this project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    destination: Option<ProjectId>,
    /// Set if the point is from before a move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    heir: Option<Heir>,
}

/// The existing object for which a backup of its former project is restored.
#[derive(Serialize, Deserialize)]
struct Heir {
    project: ProjectId,
    object: SavedObject,
}

/// A restore point. It names its snapshots, so that every attempt reads the same ones even if newer ones
/// arrive.
#[derive(Serialize, Deserialize)]
struct Point {
    subject: Subject,
    at: Timestamp,
    /// Snapshot ids. The first snapshot contains the object itself.
    snapshots: Vec<String>,
}

impl Point {
    fn new(point: &RestorePoint<'_>) -> Self {
        let snapshots = [&point.entry].into_iter().chain(&point.used).map(|entry| entry.snapshot.to_string());
        Self { subject: point.object.subject, at: point.at, snapshots: snapshots.collect() }
    }
}

impl Request {
    pub fn new(state: &State, point: &RestorePoint<'_>, to: Option<Timestamp>, purpose: Purpose) -> Self {
        // Restore a database to the time of its application's files only if those files are restored too.
        let keeps_files = |app: &RestorePoint<'_>| {
            let files = app.entry.backup.item.subject;
            let is_intact = state.saved_object(files).is_some() && !fill::lacks_data(state, files);
            app.object.kind == SavedKind::App && purpose == Purpose::Return && is_intact
        };

        let history = state.backup_history(point.repository);
        let subjects: Vec<Subject> = if point.object.kind == SavedKind::Project {
            history.iter().flat_map(|history| history.objects()).map(|object| object.subject).collect()
        } else if keeps_files(point) {
            point.object.uses.clone()
        } else {
            Vec::new()
        };

        let others = subjects.into_iter().filter(|subject| *subject != point.object.subject);
        let mut services: Vec<_> =
            others.filter_map(|subject| history.as_ref()?.point(subject, to)).collect();
        services.sort_by_key(|point| (keeps_files(point), point.object.kind));

        let heir = point.heir.and_then(|heir| {
            Some(Heir { project: state.project_of(heir)?, object: state.saved_object(heir)? })
        });

        Self {
            target: point.repository.target.clone(),
            project: point.repository.project.expect("only the repositories of projects have restore points"),
            object: point.object.clone(),
            purpose,
            point: Point::new(point),
            to,
            services: services.iter().map(Point::new).collect(),
            in_place: None,
            destination: None,
            heir,
        }
    }

    /// A switch of `object` to what was set aside in the trash at the time `at`.
    pub fn from_trash(project: ProjectId, object: SavedObject, switch: SwitchData, at: Timestamp) -> Self {
        Self {
            target: Name::new("trash").expect("it is a valid name"),
            project,
            purpose: Purpose::Copy(object.name.clone()),
            point: Point { subject: object.subject, at, snapshots: Vec::new() },
            to: None,
            object,
            services: Vec::new(),
            in_place: Some(InPlace { switch, is_from_trash: true }),
            destination: None,
            heir: None,
        }
    }

    /// The instant to which the object is restored.
    pub fn at(&self) -> Timestamp {
        self.point.at
    }

    fn exact_moment(&self) -> Option<Timestamp> {
        self.to.filter(|to| *to == self.point.at)
    }

    fn switch_from_trash(&self) -> Option<&SwitchData> {
        self.in_place.as_ref().filter(|in_place| in_place.is_from_trash).map(|in_place| &in_place.switch)
    }

    fn repository(&self) -> RepositoryKey {
        RepositoryKey { target: self.target.clone(), project: Some(self.project) }
    }

    /// The project that gets the objects, if it is not that of the backup.
    fn other_project(&self) -> Option<ProjectId> {
        self.destination.or(self.heir.as_ref().map(|heir| heir.project))
    }

    /// The project to which the operation belongs.
    fn home(&self) -> ProjectId {
        self.heir.as_ref().map_or(self.project, |heir| heir.project)
    }

    /// The kind of the object, if it is restored as a copy.
    pub fn copied_kind(&self) -> Option<SavedKind> {
        matches!(self.purpose, Purpose::Copy(_)).then_some(self.object.kind)
    }

    fn is_of_project(&self) -> bool {
        self.object.kind == SavedKind::Project
    }

    /// Builds the operation's record, without its parameters. An operation that creates a new project belongs
    /// to the city instead of a project.
    pub fn work(&self, call: &Call) -> Workflow {
        let owner = Subject::Project(self.home());
        let SavedObject { subject, name, kind, .. } = &self.object;
        let restore = |name: &Name| workflow::new(call, OperationKind::BackupRestore, owner, name.clone());
        let (mut work, lock) = match &self.purpose {
            Purpose::Return => (restore(name), format!("restore {}", subject.id())),
            Purpose::Copy(new) => (restore(new), format!("restore {} {} {new}", self.home(), kind.word())),
            Purpose::Proof => {
                let original = if call.state.name_of(*subject).is_some() { *subject } else { owner };
                (
                    workflow::new(call, OperationKind::BackupProof, original, name.clone()),
                    format!("proof {}", self.project),
                )
            }
        };

        if self.is_of_project() && self.purpose != Purpose::Return {
            work.project = None;
        }
        let target = self.switch_from_trash().is_none().then(|| self.target.clone());
        Workflow { lock: Some(lock), target, ..work }
    }
}

pub fn authorize(call: &Call, work: &Workflow) -> Result<(), Problem> {
    let Some(project) = work.project else { return call.may(Action::ProjectManage, Scope::City) };
    call.may(Action::ResourceManage, Scope::Project(project))?;
    call.may(Action::VmManage, Scope::Project(project))
}

pub(super) async fn execute(run: &mut Run, work: &Workflow, mut request: Request) -> Result<Value, Problem> {
    authorize(&run.call, work)?;
    if let Some(destination) = request.destination {
        run.call.may(Action::ResourceManage, Scope::Project(destination))?;
        request.point = moving::save(run, &request).await?;
    }

    let outcome = steps(run, &request).await;
    let duration_ms = run.call.cluster().now().since_ms(run.call.made(run.record())?.started_at);
    let subject = match request.purpose {
        Purpose::Proof => {
            proof::record(run, &request, outcome.map(drop), duration_ms).await?;
            request.object.subject
        }
        Purpose::Return | Purpose::Copy(_) => outcome?,
    };

    let state = &run.call.state;
    let instants: Option<(Timestamp, Timestamp)> =
        run.record().and_then(|record| serde_json::from_str(record.checkpoints.get(INSTANTS)?).ok());
    let (at, latest) = instants.unwrap_or((request.point.at, request.point.at));
    Ok(json!(v1::BackupRestored {
        kind: request.object.kind.word().into(),
        id: subject.id(),
        name: state.name_of(subject).unwrap_or(&work.name).to_string(),
        project: project_reference(state, state.project_of(subject).unwrap_or(request.project)),
        at: v1::Time(at),
        latest_at: (latest > at).then_some(v1::Time(latest)),
        target: request.target.to_string(),
        duration_ms,
    }))
}

/// Executes the restore, and returns the restored object.
async fn steps(run: &mut Run, request: &Request) -> Result<Subject, Problem> {
    let owner = Subject::Project(request.project);
    let is_proof = request.purpose == Purpose::Proof;
    let state = &run.call.state;
    if state.residency.erasures.contains_key(&request.project) {
        return Err(Problem::new(Code::WrongState, "the project was erased meanwhile")
            .remedy(texts::see_what_has_backups().colon(&"scpctl backup list --all-projects")));
    }

    if let Some(to) = request.to
        && request.point.at < to
    {
        note(run, texts::last_restore_point_up_to(&v1::Time(to), &v1::Time(request.point.at)));
    }

    let has_created_project = run.record().is_some_and(|record| record.created.contains(&owner));
    let home = Subject::Project(request.home());
    if !is_proof && state.name_of(home).is_some() && !has_created_project {
        run.call.look(Access::Content, home).await?;
    }

    if let Some(switch) = request.switch_from_trash() {
        if run.record().is_some_and(|record| !record.is_published) {
            in_place::switch(run, switch).await?;
        }
        return finish_switch(run, request, switch, 0).await;
    }

    let SavedObject { subject, name, .. } = &request.object;
    if request.heir.is_some() || run.call.state.successor_of(request.project, &request.object).is_some() {
        note(run, texts::backup_of_former_object(name, &subject.id()).period());
    }
    waiting(run, Some(format!("reading the backups in {}", request.target)));

    let loaded = Loaded::read(&run.call, request).await?;
    data::renew(run).await?;

    let selection = Selection::new(run, request, &loaded)?;
    let switch = request.in_place.as_ref().map(|in_place| in_place.to_stand_ins(&run.call, &selection.ids));
    let switch = switch.transpose()?;
    let mut changed = vec![selection.root];
    if run.record().is_some_and(|record| !record.is_published) {
        let Creation { commands, rehearsal, mut copied } = Creation::rehearse(run, &selection, &loaded)?;
        let fills = Fills::find(run, &rehearsal, request, &selection, &loaded, switch.as_ref()).await?;
        let has_nothing_to_restore = request.is_of_project() && selection.new.is_empty() && fills.is_empty();
        if has_nothing_to_restore && run.record().is_some_and(|record| record.attempts == 1) {
            let name = &request.object.name;
            return Err(Problem::new(Code::NameTaken, texts::project_has_all_backup_could(&name))
                .reason("a restore never overwrites data")
                .remedy(
                    texts::restore_copy()
                        .colon(&format!("scpctl restore project {name} --as {name}-restored")),
                ));
        }

        waiting(run, None);
        if run.record().is_some_and(|record| !record.checkpoints.contains_key(INSTANTS)) {
            let value = json!(fills.instants()).to_string();
            run.update(OperationUpdate::Checkpoint { name: INSTANTS.into(), value }).await?;
        }

        if request.project != selection.project {
            copied.push(owner);
        }
        let copied = if is_proof { Vec::new() } else { copied };
        create::commit(run, commands, copied, selection.project).await?;
        changed.extend(fills.execute(run, switch.as_ref()).await?);

        if let Some(switch) = &switch {
            let firmware =
                in_place::saved_firmware(&run.call.state, &loaded, request.object.subject, switch.subject)
                    .await?;
            in_place::switch(run, &SwitchData { firmware, ..switch.clone() }).await?;
        } else if request.destination.is_some() {
            moving::hand_over(run, request, selection.root).await?;
        } else if !is_proof {
            run.update(OperationUpdate::Publish).await?;
        }
    }

    let data_bytes = loaded.data_bytes();
    // Dropping the opened backups stops restic.
    drop(loaded);
    if let Some(switch) = &switch {
        return finish_switch(run, request, switch, data_bytes).await;
    }
    changed.extend(run.call.made(run.record())?.created.iter().copied());
    if let Some(destination) = request.destination {
        data::renew(run).await?;
        moving::ask_for_first_backups(run, destination, &changed).await;
        schedules::pass_on(run, request.project, &selection).await?;
    }
    verify::all(run, &request.purpose, request.exact_moment(), changed, data_bytes).await?;
    Ok(selection.root)
}

/// Starts the services after a switch, waits until they work, and returns the restored object.
async fn finish_switch(
    run: &mut Run,
    request: &Request,
    switch: &SwitchData,
    data_bytes: u64,
) -> Result<Subject, Problem> {
    let services = in_place::resume(run, switch).await?;
    moment::ask_for_backups(&run.call, request.home(), &services).await;
    verify::all(run, &request.purpose, request.exact_moment(), services, data_bytes).await?;
    Ok(in_place::switched_object(&run.call.state, switch))
}

/// Adds a message for the user to the operation's report, unless an earlier attempt has already added it.
pub(crate) fn note(run: &Run, text: impl Into<String>) {
    let text = text.into();
    let is_known = run.live.borrow().report.notes.contains(&text);
    if !is_known {
        run.say(text);
    }
}

fn waiting(run: &Run, text: Option<String>) {
    run.live.send_modify(|live| live.report.waiting_for = text);
}

//! A push that is tried on a quiet copy of its application first.
//!
//! ```text
//! copy shares and databases ─▶ start the live release on them ─▶ push ─▶ REHEARSED ─▶ push to the original
//! ```
//! The state deletes the copy at that checkpoint, when the operation ends, and when another attempt begins. So each attempt
//! [rehearses](scp_model::operation::Operation::is_rehearsing) from the start, and no step here cleans up.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use scp_api_core::{authorize::Action, resource::scope, run::Run};
use scp_backend::{Consistency, internal};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Command, Kind, Name, ProjectId, ResourceId, ResourceKey, Subject, Timestamp,
    app::App,
    backup::saved::{Restoration, RestoredDetails},
    command::{Amend, CreateResource},
    database::Database,
    image::Visibility,
    operation::{OperationKind, OperationUpdate, REHEARSED, Workflow},
    resource::{Resource, Spec},
    site::Site,
    unit::sandbox::Power,
    volume::{Share, Volume, snapshot::SnapshotOwner},
};
use scp_state::State;
use scp_workflow::{
    Request,
    push::{AppPush, Pushed},
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::rollback::{WAIT_S, restored_database, wait};
use crate::{
    Runner, Steps, admission::image::About, kinds::request, restore::data::renew,
    restore_database::await_start, texts,
};

/// How far a database server's clock may lag behind the runner's.
const CLOCK_MARGIN_MS: u64 = 100;
/// The precision of the measured pause.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// How much of an original's name fits into that of its copy.
const STEM_CHARS_MAX: usize = 40;

pub(crate) struct RehearsedPushSteps;

#[async_trait]
impl Steps for RehearsedPushSteps {
    const KIND: OperationKind = OperationKind::RehearsedPush;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        run.call.may(Action::ResourceManage, scope(work.project))?;
        let Request::Push(push) = Self::parameters(run, work)? else {
            return Err(internal("the parameters of a rehearsal are not those of a push"));
        };

        if run.record().is_some_and(|record| record.is_rehearsing()) {
            let original = run.call.state.find_resource(Kind::App, work.project, work.name.as_str());
            let was_serving = original.is_some_and(|original| is_serving(&run.call.state, original.id));
            let pause_s = Box::pin(rehearse(run, work, &push)).await?;
            // The pause for an upgrade in the browser lasts until a person ends it.
            let expected_s = if push.change.admin_only { None } else { pause_s };
            let value = expected_s.map(|seconds| seconds.to_string()).unwrap_or_default();
            run.update(OperationUpdate::Checkpoint { name: REHEARSED.into(), value }).await?;
            let outcome = match pause_s {
                Some(_) if push.change.admin_only => texts::rehearsal_omits_browser_upgrade(),
                Some(seconds) if push.change.accept => texts::rehearsal_accepts_pages(&seconds),
                Some(seconds) if !was_serving => texts::rehearsal_lacks_comparison(&work.name, &seconds),
                Some(seconds) => texts::rehearsal_has_passed(&seconds),
                None => texts::nothing_to_rehearse_on(&work.name),
            };
            run.say(outcome.period().into());
            renew(run).await?;
        }

        let pause_s = run.record().and_then(|record| record.checkpoints.get(REHEARSED)?.parse::<u64>().ok());
        let real = Request::Push(AppPush { rehearse: false, ..push });
        let mut result = request::run(run, work, &real).await?;
        result["expected_pause_s"] = json!(pause_s);
        Ok(result)
    }
}

/// Returns the expected pause in seconds, or `None` if there is nothing to copy.
async fn rehearse(run: &mut Run, work: &Workflow, push: &AppPush) -> Result<Option<u64>, Problem> {
    let state = run.call.state.clone();
    let project = run.call.made(work.project)?;
    let found = state.find_resource(Kind::App, work.project, work.name.as_str());
    let Some(original) = found.and_then(|resource| state.app(resource.id)) else { return Ok(None) };
    let Some(live) = original.status.live.and_then(|live| original.status.releases.get(&live)) else {
        return Ok(None);
    };
    // The data of a rollout belongs to neither of its releases.
    if original.status.is_migrating() || original.status.is_returning() {
        return Err(Problem::new(Code::WrongState, texts::app_rolling_out_release(&work.name)));
    }
    run.say(texts::rehearsal_begins(&work.name).period().into());

    let mut twins = Twins { state: &state, project, of: BTreeMap::new() };
    let app = App { template: live.template.clone(), ..original.spec.clone() };
    let app = twins.app(app);
    let id = ResourceId(Uuid::now_v7());
    let name = name_of_copy(id, work.name.as_str());

    let settled = push.settled(&original.resource.id.to_string(), &Runner::new(run, work)?).await?;
    let trial = settled.for_copy(name.as_str(), |kind, text| twins.name(kind, text));
    twins.create(run).await?;

    let class = state.residency.data_classes.get(&Subject::Resource(original.resource.key())).copied();
    let details = RestoredDetails::Resource { made_for: None, code: live.code };
    let create = CreateResource { id, name, project: Some(project), spec: Spec::App(app) };
    let amend = Amend {
        subject: Subject::Resource(ResourceKey { kind: Kind::App, id }),
        tag: None,
        labels: Default::default(),
        command: Some(Command::CreateResource(Box::new(create))),
        annotations: None,
        fence: run.step().fence,
        protects: false,
        activity: Default::default(),
        restores: Some(Box::new(Restoration { class, details, last_app: None })),
    };
    run.commit(Command::Amend(Box::new(amend))).await?;

    // The push to an original that is down may be its repair, so its copy need not start either.
    if is_serving(&state, original.resource.id) {
        let overdue = Problem::new(Code::Failed, texts::rehearsal_copy_does_not_start(&work.name));
        wait(run, WAIT_S, &move |state| is_serving(state, id), overdue).await?;
    }

    Ok(Some(try_push(run, work, id, trial).await?))
}

/// Pushes to the copy, and returns for how many seconds it has served nothing during the rollout.
async fn try_push(run: &Run, work: &Workflow, copy: ResourceId, push: AppPush) -> Result<u64, Problem> {
    let result = request::run(run, work, &Request::Push(push)).await?;
    let Pushed { app, release } =
        serde_json::from_value(result).map_err(|error| internal(&error.to_string()))?;

    let host = Runner::new(run, work)?;
    let mut rollout =
        Box::pin(scp_workflow::wait::rehearsal::follow(&app, release, work.name.as_str(), &host));
    let mut pause = Duration::ZERO;
    loop {
        let sampled_at = Instant::now();
        tokio::select! {
            outcome = &mut rollout => break outcome?,
            () = sleep(SAMPLE_INTERVAL) => {}
        }

        let read = run.call.cluster().read(Consistency::Stale).await;
        if read.is_ok_and(|read| !is_serving(&read.state, copy)) {
            pause += sampled_at.elapsed();
        }
    }
    Ok(pause.as_secs() + u64::from(pause.subsec_millis() > 0))
}

fn is_serving(state: &State, id: ResourceId) -> bool {
    let Some(app) = state.app(id) else { return false };
    app.status.live.is_some_and(|live| app.status.web_of(live).any(|(_, instance)| instance.is_healthy()))
}

/// The end of a new id is random, so the name is free.
fn name_of_copy(id: ResourceId, original: &str) -> Name {
    let fallback = format!("rehearsal-{:08x}", id.0.as_u128() as u32);
    Name::new(format!("{original:.STEM_CHARS_MAX$}-{fallback}"))
        .or_else(|_| Name::new(fallback))
        .expect("a word and a number are a name")
}

/// The shares and databases that the copy needs, each with the id of its own copy.
struct Twins<'a> {
    state: &'a State,
    project: ProjectId,
    of: BTreeMap<ResourceKey, ResourceId>,
}

impl Twins<'_> {
    fn id(&mut self, kind: Kind, id: ResourceId) -> ResourceId {
        *self.of.entry(ResourceKey { kind, id }).or_insert_with(|| ResourceId(Uuid::now_v7()))
    }

    /// The copy's name for a name or id in the push. What the push would create gets another name too.
    fn name(&mut self, kind: Kind, text: &str) -> String {
        let state = self.state;
        match state.find_resource(kind, Some(self.project), text) {
            Some(found) => name_of_copy(self.id(kind, found.id), found.name.as_str()).to_string(),
            None => name_of_copy(ResourceId(Uuid::now_v7()), text).to_string(),
        }
    }

    /// The spec of the application's copy, which has no route, and finds its own databases under the originals' host names.
    fn app(&mut self, mut app: App) -> App {
        let state = self.state;
        for binding in app.template.databases.values_mut() {
            let key = ResourceKey { kind: Kind::Database, id: binding.database };
            if let Some(original) = state.resources.get(&key) {
                binding.former_hosts.extend(state.database_hosts(original));
            }
            // The copy's files and variables may have the original's addresses.
            if let Some(original) = state.spec_of::<Database>(binding.database) {
                let outside = original.outside.as_ref().and_then(|outside| outside.address);
                binding.former_hosts.extend(original.addresses.iter().map(ToString::to_string));
                binding.former_hosts.extend(outside.map(|address| address.to_string()));
            }
            binding.database = self.id(Kind::Database, binding.database);
        }

        let template = &mut app.template;
        let mounted = template.mounts.iter_mut().map(|mount| &mut mount.share);
        for share in mounted.chain(template.persistence.iter_mut().map(|persistence| &mut persistence.share))
        {
            *share = self.id(Kind::Volume, *share);
        }

        let Site { allows_http, access, .. } = app.site;
        let site = Site { omits_default_route: true, allows_http, access, ..Site::default() };
        App {
            site,
            power: Power::Running,
            publication: None,
            admin_only: None,
            source: Box::default(),
            ..app
        }
    }

    /// Copies all data as of one moment, and waits until the copies have it.
    async fn create(&self, run: &mut Run) -> Result<(), Problem> {
        for &key in self.of.keys() {
            if key.kind != Kind::Database {
                continue;
            }
            let has_backup = move |state: &State| state.full_backup_at(key.id).is_some();
            wait(run, WAIT_S, &has_backup, self.lacks_copy(key)).await?;
        }

        // MariaDB is restored only to whole seconds.
        let now = run.call.cluster().now();
        let at = Timestamp(now.0.next_multiple_of(1000));
        sleep(Duration::from_millis(at.plus_ms(CLOCK_MARGIN_MS).since_ms(now))).await;

        for (&key, &id) in &self.of {
            let original = self.state.resources.get(&key).ok_or_else(|| self.lacks_copy(key))?;
            let name = name_of_copy(id, original.name.as_str());
            let spec = match &original.spec {
                Spec::Database(source) => {
                    Spec::Database(Database { members: 1, ..restored_database(key.id, source, at) })
                }
                _ => Spec::Volume(self.share_from_snapshot(run, original, &name).await?),
            };
            let create = CreateResource { id, name, project: Some(self.project), spec };
            run.commit(Command::CreateResource(Box::new(create))).await?;
        }

        for (&key, &id) in &self.of {
            if let Some(share) = self.state.spec_of::<Volume>(key.id) {
                let is_filled = move |state: &State| !state.is_reverting(id);
                wait(run, WAIT_S + share.size_mib, &is_filled, self.lacks_copy(key)).await?;
            } else {
                await_start(run, id).await?;
            }
        }
        Ok(())
    }

    /// Takes a snapshot of a share, and returns the spec of a private share that starts from it.
    async fn share_from_snapshot(
        &self,
        run: &mut Run,
        of: &Resource,
        name: &Name,
    ) -> Result<Volume, Problem> {
        // A server's kernel mounts the copy, so it must not come from a disk that a guest has written.
        let volume = self.state.spec_of::<Volume>(of.id).copied();
        let Some(volume @ Volume { share: Some(share), .. }) = volume else {
            return Err(Problem::not_found("share", of.name.as_str()));
        };

        run.call.state.may_add_snapshot(self.project, of.id)?;
        let taken = run.call.cluster().take_snapshot(None, &[of.id], SnapshotOwner::Unclaimed).await?;
        let taken = taken.ok_or_else(|| self.lacks_copy(of.key()))?;
        let image = run.image_id();
        let about =
            About { id: image, project: self.project, name: name.clone(), visibility: Visibility::Private };
        run.commit(about.claim(of.id, taken.id)).await?;

        // The share may have grown since the rehearsal began.
        let size_mib = run.call.state.spec_of::<Volume>(of.id).map_or(volume.size_mib, |now| now.size_mib);
        Ok(Volume {
            image: Some(image),
            share: Some(Share { address: None, is_private: true, ..share }),
            is_encrypted: volume.is_encrypted,
            ..Volume::new(size_mib, 1)
        })
    }

    fn lacks_copy(&self, key: ResourceKey) -> Problem {
        Problem::new(Code::WrongState, texts::rehearsal_lacks_copy(&self.state.title(Subject::Resource(key))))
    }
}

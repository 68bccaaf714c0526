//! Deploys a staged archive: executes [`scp_package::push`] with the routes that `scpctl app push` calls.
//!
//! Each step is a request of the caller, with its own checks, quota and entry in the audit log. The step that changes the
//! application carries the caller's Idempotency-Key; the others reuse what exists.

use std::{fs::File, io::Seek, sync::Arc, time::Duration};

use axum::extract::Path;
use scp_cluster::Consistency;
use scp_model::{
    ImageId, Kind, Name, ProjectId, Subject,
    app::{App, INSTANCES_MAX},
    database::Database,
    image::Visibility,
    site::{Certificate, Route},
    volume::Volume,
};
use scp_package::{
    Instances, Settings, SharedDirectory,
    push::{CertificateSource, Owner, Plan, Refusal, ShareStep, WantedDatabase},
};
use tokio::time::{sleep, timeout};
use tokio_util::io::ReaderStream;
use uuid::Uuid;

use super::{
    super::{
        certificate, create, shown_as,
        steps::{after, change_as_step, change_by, create_as_step, unlabelled},
    },
    capacity, package,
    stage::{find, user_of},
};
use crate::{
    authorize::{Action, Scope},
    body::Body,
    call::{Answer, Call, derived},
    errors::internal,
    invalid::{Invalid, valid},
    problem::{Code, shown},
    reader::jobs::Job,
    routes::image::About,
    staging::{self, Staged},
    v1::{self, AppChange, Problem},
    view,
};

/// A new database takes some ten seconds.
const DATABASE_READY_WITHIN: Duration = Duration::from_secs(300);
const LOOK_EVERY: Duration = Duration::from_millis(250);
const READ_BYTES: usize = 256 << 10;

/// Create an application from a staged package, or give one a new release, as `scpctl app push` does. The response waits for
/// a new database, but not for the rollout.
#[utoipa::path(post, path = "/v1/packages/{id}/deploy", tag = "resources",
    params(("id", description = "from POST /v1/packages, at the same node")), request_body = v1::PackageDeploy,
    responses(
        (status = 200, body = ref("#/components/schemas/AppResource"), description = "the application"),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn deploy_package(
    mut call: Call,
    Path(id): Path<String>,
    Body(body): Body<v1::PackageDeploy>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        answer?;
        let project = call.made(call.state.compute.images.get(&package_id(&call)))?.project;
        call.may(Action::ResourceManage, Scope::Project(project))?;
        return application(&call, project, &body.name);
    }
    let (id, staged) = staged(&call, &id)?;
    let project = staged.project;
    call.may(Action::ResourceManage, Scope::Project(project))?;
    staging::may_be_on(&call.state, call.cluster().node(), project, &staged.file_name)?;
    let (name, flags) = flags(&body)?;
    let existing = find::<App>(&call.state, project, name.as_str());
    let before = existing.as_ref().map(|it| &it.spec);
    let (mut plan, packed) = pack(&call, &staged, flags, before.cloned()).await?;
    plan.select_version(before, &view::app_settings(&call.state)).map_err(refused(Code::NotFound))?;

    let mut owner = Owner::new(name.as_str(), existing.as_ref(), Some(project.to_string()), &plan.program);
    let is_allowed = body.persistent && capacity::has_persistence(&call.state);
    let plan = if is_allowed { plan } else { plan.without_new_persistence() };
    let (mut bind, mut steps) = (Vec::new(), Steps { call: call.step(), project, changed: Vec::new() });
    let databases = owner.databases(plan.settings.databases.as_deref().unwrap_or_default());
    let missing = databases.iter().filter(|it| steps.database(&it.name).is_err());
    if let Some(query) = owner.capacity_query(missing, plan.demand(name.as_str(), before)) {
        owner.city = capacity::check(&call, project, &query)?;
    }
    for wanted in databases {
        bind.push(steps.bind(&owner, &wanted).await?);
    }
    for share in plan.shares(&owner, before) {
        steps.provide_share(&owner, &share, plan.share_size_mib()).await?;
    }
    let package = package_id(&call);
    steps
        .store(About { id: package, project, name: name.clone(), visibility: Visibility::Private }, packed)
        .await?;
    for database in std::mem::take(&mut steps.changed) {
        steps.await_database(&database).await?;
    }

    let settings = AppChange {
        package: Some(package.to_string()),
        bind,
        conflicts: body.conflicts.clone(),
        ..plan.into_change(&owner, before)
    };
    let routes = settings.add_routes.clone();
    call.state = steps.call.state.clone();
    match &existing {
        Some(existing) => change_by::<App>(call, &existing.id, settings).await?,
        None => {
            let Owner { project, network, .. } = owner;
            let order = v1::AppCreate { id: None, name: name.to_string(), project, network, settings };
            create::<App>(call, unlabelled(order)).await?
        }
    };
    steps.call.server.shared.staging.remove(id);
    steps.refresh(Consistency::Stale).await?;
    for route in routes.iter().flat_map(|route| route.parse::<Route>()).collect::<Vec<_>>() {
        // The city's CA signs meanwhile, so the release is of use without it.
        if let Err(problem) = steps.provide_certificate(&route.host).await {
            tracing::warn!(host = route.host, %problem, "no certificate is ordered");
        }
    }
    application(&steps.call, project, name.as_str())
}

fn application(call: &Call, project: ProjectId, name: &str) -> Answer {
    let app = call.made(call.state.find_resource(Kind::App, Some(project), name))?;
    call.one(Subject::Resource(app.key()), &shown_as::<App>(&call.state, app))
}

/// It follows from the request, so a repeat finds its package, and thereby its project.
fn package_id(call: &Call) -> ImageId {
    ImageId(derived(call.made_id(), &[b"package"]))
}

/// Another user's archive does not exist for the caller.
fn staged(call: &Call, text: &str) -> Result<(Uuid, Arc<Staged>), Problem> {
    let found = Uuid::try_parse(text).ok().and_then(|id| Some((id, call.server.shared.staging.get(id)?)));
    found.filter(|(_, it)| it.user == user_of(call) && call.cluster().now() < it.expires_at).ok_or_else(
        || {
            Problem::new(Code::NotFound, format!("the package {} is not staged on this node", shown(text)))
                .reason(
                    "a package waits for an hour, on the node that received it, for the user who uploaded it",
                )
                .remedy("Upload it again.")
        },
    )
}

fn flags(body: &v1::PackageDeploy) -> Result<(Name, Settings), Problem> {
    let mut invalid = Invalid::default();
    let name = invalid.name("name", &body.name);
    let database =
        body.database.as_ref().and_then(|it| invalid.take("database", it.parse::<scp_package::Database>()));
    let runtime = body
        .runtime
        .as_ref()
        .and_then(|it| invalid.take("runtime", it.parse::<scp_package::RuntimeChoice>()));
    invalid.check(
        body.instances.is_some() || body.max_instances.is_none(),
        "instances",
        "is needed with max_instances",
    );
    let instances = body.instances.map(|min| {
        invalid.within("instances", min.into(), 1..=INSTANCES_MAX.into());
        if let Some(max) = body.max_instances {
            invalid.within("max_instances", max.into(), min.into()..=INSTANCES_MAX.into());
        }
        Instances { min: min.into(), max: body.max_instances.unwrap_or(min).into() }
    });
    invalid.finish()?;
    let shared = |paths: &Vec<String>| {
        paths.iter().map(|path| SharedDirectory { path: path.clone(), share: None }).collect()
    };
    let flags = Settings {
        name: name.clone(),
        runtime,
        command: body.command.clone(),
        instances,
        memory_mib: body.memory_mib,
        vcpus: body.vcpus,
        env: body.env.clone(),
        databases: database.map(|it| vec![it]),
        shared: body.shared.as_ref().map(shared),
        routes: Some(body.routes.clone()).filter(|all| !all.is_empty()),
        ..Settings::default()
    };
    Ok((valid(name), flags.validated().map_err(|error| Problem::invalid_field("body", error.message))?))
}

/// Reads the archive again, now with the flags, and writes the form that servers accept.
async fn pack(
    call: &Call,
    staged: &Staged,
    flags: Settings,
    before: Option<v1::App>,
) -> Result<(Plan, File), Problem> {
    let (staging, file_name) = (&call.server.shared.staging, staged.file_name.clone());
    let packed = staging.new_file().await?;
    let job = Job::Pack { file_name, flags: Box::new(flags), before: before.map(Box::new) };
    Ok((staging.read(job, Some(&staged.file), Some(&packed)).await?, packed))
}

fn refused(code: Code) -> impl Fn(Refusal) -> Problem {
    move |refusal| Problem::new(code, refusal.what).remedy(refusal.remedy)
}

/// The requests before and after the change of the application. Each sees the effect of those before it.
struct Steps {
    call: Call,
    project: ProjectId,
    /// The ids of the databases that have yet to apply a change.
    changed: Vec<String>,
}

impl Steps {
    async fn refresh(&mut self, consistency: Consistency) -> Result<(), Problem> {
        self.call.state = self.call.cluster().read(consistency).await?.state;
        Ok(())
    }

    fn database(&self, name: &str) -> Result<v1::Resource<v1::Database>, Problem> {
        let state = self.call.state.at(self.call.cluster().now());
        find::<Database>(&state, self.project, name)
            .ok_or_else(|| Problem::not_found(Kind::Database.word(), name))
    }

    async fn bind(&mut self, owner: &Owner<'_>, wanted: &WantedDatabase) -> Result<v1::AppBind, Problem> {
        let found = self.database(&wanted.name).ok().map(|it| it.spec);
        if let Some(order) = owner.database_order(wanted, found.as_ref()).map_err(refused(Code::NameTaken))? {
            create_as_step::<Database>(&mut self.call, order).await?;
        }
        let binding = owner.binding(wanted, &self.database(&wanted.name)?);
        if let Some(change) = binding.change {
            change_as_step::<Database>(&mut self.call, &binding.bind.database, change).await?;
            self.changed.push(binding.bind.database.clone());
        }
        Ok(binding.bind)
    }

    async fn await_database(&mut self, id: &str) -> Result<(), Problem> {
        let ready = async {
            while !self.database(id)?.spec.ready {
                sleep(LOOK_EVERY).await;
                self.refresh(Consistency::Stale).await?;
            }
            Ok(())
        };
        if let Ok(outcome) = timeout(DATABASE_READY_WITHIN, ready).await {
            return outcome;
        }
        let (v1::Resource { name, spec, .. }, seconds) =
            (self.database(id)?, DATABASE_READY_WITHIN.as_secs());
        let late = Problem::new(Code::Timeout, format!("the database {name} is not ready after {seconds} s"))
            .remedy(format!("Deploy again when it is. See what it waits for: scpctl db show {name}"));
        Err(Problem { reason: spec.obstacle, ..late })
    }

    async fn provide_share(
        &mut self,
        owner: &Owner<'_>,
        name: &str,
        size_mib: Option<u64>,
    ) -> Result<(), Problem> {
        let (id, found) =
            find::<Volume>(&self.call.state, self.project, name).map(|it| (it.id, it.spec)).unzip();
        match owner.share_step(name, found.as_ref(), size_mib) {
            ShareStep::Create(order) => create_as_step::<Volume>(&mut self.call, order).await,
            ShareStep::Grow(change) => {
                change_as_step::<Volume>(&mut self.call, &id.unwrap_or_default(), change).await
            }
            ShareStep::Keep => Ok(()),
        }
    }

    async fn store(&mut self, about: About, mut packed: File) -> Result<(), Problem> {
        if self.call.state.compute.images.contains_key(&about.id) {
            return Ok(());
        }
        packed.rewind().map_err(|error| internal(&error.to_string()))?;
        let bytes = ReaderStream::with_capacity(tokio::fs::File::from_std(packed), READ_BYTES);
        let answer = package::store(self.call.step(), about, Box::pin(bytes)).await;
        after(&mut self.call, answer).await
    }

    async fn provide_certificate(&mut self, host: &str) -> Result<(), Problem> {
        let state = &self.call.state;
        let existing = state.certificate_of(host).filter(|(it, _)| it.project == Some(self.project));
        let existing = existing.and_then(|(it, _)| shown_as::<Certificate>(state, it)).map(|it| it.spec);
        if CertificateSource::of(host, existing.as_ref(), &view::app_settings(state))
            != CertificateSource::Acme
        {
            return Ok(());
        }
        let project = Some(self.project.to_string());
        let order = v1::CertificateCreate { id: None, name: host.into(), project, files: None };
        let answer = certificate::set(self.call.step(), unlabelled(order)).await;
        after(&mut self.call, answer).await
    }
}

//! Why an application or a database is slow. The responding node collects the load and the tallies of all nodes.

use axum::extract::Path;
use futures::{future::join_all, join};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    probes::{Prober, plan},
};
use scp_backend::{history::Object, probe::Recency};
use scp_model::{
    Kind, ResourceId, Timestamp,
    database::{Database, settings},
    resource::{Resource, ResourceKey},
    tally::{Tally, Topic},
    unit::sandbox::Power,
};
use scp_state::apps::AppRecord;
use tokio::time::timeout;

use super::history;
use crate::{
    body::Params,
    records::ANSWERS_WITHIN,
    tallies,
    v1::{self, HistoryRange},
    view::{
        diagnosis as view,
        likely_cause::{DatabaseEvidence, Evidence, RECENT_S, ShareEvidence, cause_of_trouble, likely_cause},
        services::percentages,
    },
};

/// Bounds the requests to each node that a list of troubles has in flight.
const APPS_AT_A_TIME: usize = 32;

pub(crate) async fn of_app(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::DiagnosisQuery>,
) -> Answer {
    let id = call.find_resource(Kind::App, &name, query.project.as_deref())?.id;
    let app = call.made(call.state.app(id))?;
    let range = query.range.unwrap_or_default();

    let databases: Vec<_> = databases_of(&call, app)
        .into_iter()
        .map(|database| diagnose_database(&call, database, range))
        .collect();
    let (mut load, latency, counted, databases, evidence) = join!(
        read_load(&call, Object::App(id), range),
        read_load(&call, Object::Latency(id), range),
        tallies::read(&call, app.resource, Object::App(id), range.step_s() * range.steps()),
        join_all(databases),
        gather_evidence(&call, app),
    );
    load.series.extend(latency.series);

    let mut marks = view::app_marks(&call.state, app, Timestamp(load.start * 1000));
    marks.extend(databases.iter().flat_map(|database| database.marks.clone()));
    marks.sort_by_key(|mark| mark.time);

    call.ok(&v1::AppDiagnosis {
        cause: likely_cause(&evidence),
        load,
        marks,
        counted_since: Timestamp(counted.since_s * 1000).into(),
        limits_reached: view::limits_reached(app.resource, &counted.tallies),
        slow_pages: view::pages(&counted.tallies, |page| page.total_ms),
        failing_pages: view::pages(&counted.tallies, |page| page.failures),
        databases,
    })
}

pub(crate) async fn list_troubles(call: Call, Params(query): Params<v1::TroubleQuery>) -> Answer {
    let project = query.project.as_deref().map(|text| call.find_project(text)).transpose()?;
    let project = project.map(|project| project.id);

    let mut apps: Vec<AppRecord<'_>> = call.state.apps().collect();
    apps.retain(|app| {
        let owner = app.resource.project;
        app.spec.power == Power::Running
            && (project.is_none() || owner == project)
            && owner.is_some_and(|owner| call.allowed(Action::ResourceRead, Scope::Project(owner)))
    });

    let mut items = Vec::new();
    for batch in apps.chunks(APPS_AT_A_TIME) {
        let troubles: Vec<_> = batch.iter().map(|app| trouble_of(&call, *app)).collect();
        items.extend(join_all(troubles).await.into_iter().flatten());
    }
    call.ok(&v1::TroubleList { items })
}

/// An application without slow or failed requests and without kills costs only its tallies.
async fn trouble_of(call: &Call, app: AppRecord<'_>) -> Option<v1::AppTrouble> {
    let recent = tallies::read(call, app.resource, Object::App(app.resource.id), RECENT_S).await;
    if !recent.tallies.iter().any(is_trouble) {
        return None;
    }

    let evidence = gather_evidence(call, app).await;
    let cause = cause_of_trouble(&evidence)?;
    Some(v1::AppTrouble { app: evidence.app, cause })
}

fn is_trouble(counted: &(Topic, Tally)) -> bool {
    let (topic, tally) = counted;
    matches!(topic, Topic::Page { .. }) || tally.failures > 0
}

pub(crate) async fn of_database(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::DiagnosisQuery>,
) -> Answer {
    let database = call.find_resource(Kind::Database, &name, query.project.as_deref())?;
    let diagnosis = diagnose_database(&call, database, query.range.unwrap_or_default()).await;
    call.ok(&diagnosis)
}

async fn diagnose_database(call: &Call, database: &Resource, range: HistoryRange) -> v1::DatabaseDiagnosis {
    let object = Object::Database(database.id);
    let (load, counted) = join!(
        read_load(call, object, range),
        tallies::read(call, database, object, range.step_s() * range.steps())
    );

    v1::DatabaseDiagnosis {
        database: reference(database),
        marks: view::database_marks(&call.state, database, Timestamp(load.start * 1000)),
        load,
        counted_since: Timestamp(counted.since_s * 1000).into(),
        limits_reached: view::limits_reached(database, &counted.tallies),
        slow_queries: view::queries(&counted.tallies),
    }
}

fn reference(resource: &Resource) -> v1::Reference {
    v1::Reference { id: resource.id.to_string(), name: resource.name.to_string() }
}

/// The application's databases that the caller may see.
fn databases_of<'a>(call: &'a Call, app: AppRecord<'_>) -> Vec<&'a Resource> {
    let ids = app.spec.template.databases.values().map(|binding| binding.database.to_string());
    ids.filter_map(|id| call.find_resource(Kind::Database, &id, None).ok()).collect()
}

async fn read_load(call: &Call, object: Object, range: HistoryRange) -> v1::History {
    history::read(call, object.kind(), Some(object), range).await
}

async fn gather_evidence(call: &Call, app: AppRecord<'_>) -> Evidence {
    let object = Object::App(app.resource.id);
    let databases: Vec<_> =
        databases_of(call, app).into_iter().map(|database| database_evidence(call, database)).collect();
    let shares: Vec<_> = app.spec.template.shares().map(|id| share_evidence(call, id)).collect();
    let (recent, hour, databases, shares) = join!(
        tallies::read(call, app.resource, object, RECENT_S),
        read_load(call, object, HistoryRange::Hour),
        join_all(databases),
        join_all(shares),
    );

    Evidence {
        app: reference(app.resource),
        tallies: recent.tallies,
        databases,
        shares: shares.into_iter().flatten().collect(),
        served: view::recently_served(&hour, call.cluster().now()),
        release: view::recent_release(app, &hour, call.cluster().now()),
    }
}

async fn database_evidence(call: &Call, database: &Resource) -> DatabaseEvidence {
    let memory_mib = call.state.spec_of::<Database>(database.id).map_or(0, |spec| spec.resources.memory_mib);
    DatabaseEvidence {
        database: reference(database),
        tallies: tallies::read(call, database, Object::Database(database.id), RECENT_S).await.tallies,
        connections_allowed: settings::max_connections_allowed(memory_mib),
    }
}

async fn share_evidence(call: &Call, id: ResourceId) -> Option<ShareEvidence> {
    let key = ResourceKey { kind: Kind::Volume, id };
    let service = plan::resource(&call.state, key, call.cluster().now())?;
    let probes = service.probes.clone().ok()?;
    let prober = Prober::new(call.cluster(), &call.state, Recency::Seconds);
    let usage = timeout(ANSWERS_WITHIN, prober.gather(probes)).await.ok()?.usage_of(&service)?;

    let (space_percent, inodes_percent) = percentages(&usage);
    let share = v1::Reference { id: service.id, name: service.name.to_string() };
    Some(ShareEvidence { share, space_percent, inodes_percent, size_mib: usage.volume_bytes >> 20 })
}

//! Flavors, which are Nova's, and datastores, which are the engines installed on the servers.

use axum::{Router, routing::get};
use scp_api_core::call::derived;
use scp_model::{
    Subject, Timestamp,
    database::{Database, Engine},
    resource::Resource,
    unit::root::Software,
    vm::flavor::Flavor,
};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{FLAVOR, reply_with_list};
use crate::{Cloud, Fault, Id, Ids, Os, Query, Reply, Result, compute::flavors, ok};

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/flavors", get(list_flavors))
        .route("/flavors/{id}", get(show_flavor))
        .route("/datastores", get(list_datastores))
        .route("/datastores/{id}", get(show_datastore))
        .route("/datastores/{id}/versions", get(list_versions))
        .route("/datastores/{id}/versions/{version}", get(show_version))
}

/// Finds the flavor for a `flavorRef`, which is an ID as text or as a number.
pub(super) fn referenced_flavor<'a>(os: &'a Os, reference: &Value) -> Result<&'a Flavor> {
    let id = match reference.as_str() {
        Some(id) => id.to_owned(),
        None => reference.to_string(),
    };
    flavors::find(os, &id).map_err(|fault| fault.with_status(400))
}

/// The ID of the flavor that has the database's processors and memory, or an empty string if there is none.
pub(super) fn flavor_of(os: &Os, resource: &Resource, database: &Database) -> String {
    let requested = os.state.annotations(Subject::Resource(resource.key())).attribute(FLAVOR);
    let size = (database.resources.vcpus, database.resources.memory_mib);
    let fitting = os
        .state
        .compute
        .flavors
        .values()
        .filter(|flavor| (flavor.resources.vcpus, flavor.resources.memory_mib) == size);

    // `false` sorts first, so the flavor that was requested wins among those of this size.
    let flavor = fitting.min_by_key(|flavor| requested != Some(flavor.id.to_string().as_str()));
    flavor.map(|flavor| flavors::id_of(&os.state, flavor)).unwrap_or_default()
}

fn flavor_view(os: &Os, flavor: &Flavor) -> Value {
    json!({
        "id": null,
        "str_id": flavors::id_of(&os.state, flavor),
        "name": os.state.display_name(Subject::Flavor(flavor.id)),
        "vcpus": flavor.resources.vcpus,
        "ram": flavor.resources.memory_mib,
        "disk": flavor.resources.disk_mib.div_ceil(1 << 10),
        "ephemeral": 0,
        "links": [],
    })
}

async fn list_flavors(os: Os, query: Query) -> Reply {
    let views = os.state.compute.flavors.values().map(|flavor| flavor_view(&os, flavor)).collect();
    reply_with_list(&os, "flavors", "str_id", query, views)
}

async fn show_flavor(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "flavor": flavor_view(&os, flavors::find(&os, &id)?) }))
}

pub(super) fn datastore_name(engine: Engine) -> &'static str {
    match engine {
        Engine::Postgres => "postgresql",
        Engine::Mysql => "mariadb",
    }
}

/// The id of a datastore's version. With an empty `version`, it is the id of the datastore itself.
fn id_of(engine: Engine, version: &str) -> String {
    derived(Uuid::nil(), &[engine.word().as_bytes(), version.as_bytes()]).to_string()
}

fn default_version(os: &Os, engine: Engine) -> Option<&'static str> {
    os.state.default_recipe(Software::Engine(engine)).map(|recipe| recipe.version)
}

fn offered_versions(engine: Engine) -> impl Iterator<Item = &'static str> {
    Software::Engine(engine).recipes().map(|recipe| recipe.version)
}

pub(super) fn servers_with(os: &Os, engine: Engine) -> usize {
    os.state.storage.engines.values().filter(|engines| engines.contains_key(&engine)).count()
}

/// Finds an engine by name or id.
pub(super) fn engine(os: &Os, text: &str) -> Result<Engine> {
    let found =
        Engine::from_word(text).or_else(|| Engine::ALL.into_iter().find(|engine| id_of(*engine, "") == text));
    found.filter(|engine| servers_with(os, *engine) > 0).ok_or_else(|| Fault::not_found("Datastore", text))
}

pub(super) fn version(engine: Engine, text: &str) -> Result<&'static str> {
    let found = offered_versions(engine).find(|version| *version == text || id_of(engine, version) == text);
    found.ok_or_else(|| Fault::not_found("Datastore version", text))
}

pub(super) fn datastore_of(os: &Os, resource: &Resource, database: &Database) -> Value {
    let engine = database.engine;
    let status = os.state.storage.databases.get(&resource.id);
    let major = database.recipe().version;
    let installed = status.and_then(|status| os.state.engine_on(status.primary?, engine));
    let running = installed.filter(|version| engine.major(version) == major);

    json!({
        "type": datastore_name(engine),
        "version": major,
        "version_number": running.unwrap_or(major),
        "version_id": id_of(engine, major),
    })
}

/// The datastore that an instance had at a time, which differs from the present one after a major upgrade.
pub(super) fn datastore_at(os: &Os, resource: &Resource, database: &Database, at: Timestamp) -> Value {
    let Some(former) = database.former_versions.iter().find(|former| at <= former.until) else {
        return datastore_of(os, resource, database);
    };

    json!({
        "type": datastore_name(database.engine),
        "version": former.version,
        "version_number": former.version,
        "version_id": id_of(database.engine, &former.version),
    })
}

fn version_view(engine: Engine, version: &str) -> Value {
    json!({ "id": id_of(engine, version), "name": version, "version": version, "datastore": id_of(engine, ""), "links": [] })
}

fn versions(engine: Engine) -> Vec<Value> {
    offered_versions(engine).map(|version| version_view(engine, version)).collect()
}

fn datastore_view(os: &Os, engine: Engine) -> Value {
    let mut view = json!({ "id": id_of(engine, ""), "name": datastore_name(engine), "versions": versions(engine), "links": [] });
    if let Some(version) = default_version(os, engine) {
        view["default_version"] = id_of(engine, version).into();
    }
    view
}

async fn list_datastores(os: Os, query: Query) -> Reply {
    let installed = Engine::ALL.into_iter().filter(|engine| servers_with(&os, *engine) > 0);
    let views = installed.map(|engine| datastore_view(&os, engine)).collect();
    reply_with_list(&os, "datastores", "id", query, views)
}

async fn show_datastore(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "datastore": datastore_view(&os, engine(&os, &id)?) }))
}

async fn list_versions(os: Os, Id(id): Id, query: Query) -> Reply {
    reply_with_list(&os, "versions", "id", query, versions(engine(&os, &id)?))
}

async fn show_version(os: Os, Ids(id, text): Ids) -> Reply {
    let engine = engine(&os, &id)?;
    ok(&json!({ "version": version_view(engine, version(engine, &text)?) }))
}

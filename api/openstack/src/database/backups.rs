//! Trove's backups. The platform archives every database continuously, so a backup is a named point in time in that archive,
//! stored as an annotation of the instance. The instance keeps the files of that moment until the backup is deleted.
//!
//! A city below level 5 keeps no moments, so a backup that was made then expires with the archive.

use std::time::Duration;

use axum::{Router, http::StatusCode, routing::get};
use scp_client::v1;
use scp_model::{
    Level, ResourceId, Subject, Timestamp,
    database::{BACKUP_RETENTION_MS, Database, Engine},
    resource::{Resource, annotation::AnnotationChange},
};
use scp_state::State;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{catalog, change, find_own, reply_with_list, timestamp};
use crate::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, accepted, empty, hex, input, ok};

/// Prefix of the attribute that records a backup; the backup's id follows it.
const PREFIX: &str = "backup:";

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/backups", get(list).post(create))
        .route("/backups/{id}", get(show).delete(delete))
        .route("/instances/{id}/backups", get(list_of_instance))
}

#[derive(Serialize, Deserialize)]
pub(super) struct Backup {
    pub(super) id: Uuid,
    pub(super) instance: ResourceId,
    pub(super) at: Timestamp,
    name: String,
    description: Option<String>,
}

fn recorded(state: &State, instance: &Resource) -> impl Iterator<Item = Backup> + use<> {
    let attributes = state.annotations(Subject::Resource(instance.key())).attributes.iter();
    let texts = attributes.filter(|(key, _)| key.starts_with(PREFIX));
    texts.filter_map(|(_, text)| serde_json::from_str(text).ok()).collect::<Vec<_>>().into_iter()
}

fn expires_at(os: &Os, backup: &Backup) -> Option<Timestamp> {
    let database = os.state.spec_of::<Database>(backup.instance);
    let is_kept = database.is_some_and(|database| database.kept_moments.contains(&backup.at));
    if is_kept { None } else { Some(backup.at.plus_ms(BACKUP_RETENTION_MS)) }
}

fn has_expired(os: &Os, backup: &Backup) -> bool {
    expires_at(os, backup).is_some_and(|end| end < os.cluster().now())
}

pub(super) fn of(os: &Os, instance: &Resource) -> impl Iterator<Item = Backup> {
    recorded(&os.state, instance).filter(move |backup| !has_expired(os, backup))
}

fn all(os: &Os) -> impl Iterator<Item = Backup> {
    os.resources::<Database>().flat_map(move |(instance, _)| of(os, instance))
}

fn find(os: &Os, id: &str) -> Result<Backup> {
    all(os).find(|backup| backup.id.to_string() == id).ok_or_else(|| Fault::not_found("Backup", id))
}

fn is_archived(os: &Os, backup: &Backup) -> bool {
    os.state.storage.databases.get(&backup.instance).is_some_and(|status| status.backup.until >= backup.at)
}

pub(super) fn restorable(os: &Os, id: &str) -> Result<Backup> {
    let backup = find(os, id)?;
    if is_archived(os, &backup) {
        Ok(backup)
    } else {
        Err(Fault::conflict(format!("Backup {id} is not complete yet.")))
    }
}

fn view(os: &Os, backup: &Backup) -> Result<Value> {
    let (instance, database) = super::find(os, &backup.instance.to_string())?;
    let status = if backup.at < database.restored_at {
        // The archive was lost with the instance's servers, and the instance has returned from a backup target.
        "FAILED"
    } else if is_archived(os, backup) {
        "COMPLETED"
    } else {
        "BUILDING"
    };

    Ok(json!({
        "id": backup.id,
        "name": backup.name,
        "description": backup.description,
        "instance_id": backup.instance.to_string(),
        "project_id": instance.project.map(|project| hex(project.0)),
        "status": status,
        "datastore": catalog::datastore_at(os, instance, database, backup.at),
        "created": timestamp(backup.at),
        "updated": timestamp(backup.at),
        "expires": expires_at(os, backup).map(timestamp),
        "parent_id": null,
        "size": null,
        "locationRef": null,
    }))
}

async fn list(os: Os, mut query: Query) -> Reply {
    let mut views = all(&os).map(|backup| view(&os, &backup)).collect::<Result<Vec<_>>>()?;
    let project = hex(os.project_or_own(query.take("project_id").as_deref())?.0);
    if query.flag("all_projects")? != Some(true) {
        views.retain(|view| view["project_id"] == project);
    }

    if let Some(datastore) = query.take("datastore") {
        let name = catalog::datastore_name(catalog::engine(&os, &datastore)?);
        views.retain(|view| view["datastore"]["type"] == name);
    }
    query.filter(&mut views, &["instance_id"]);
    reply_with_list(&os, "backups", "id", query, views)
}

async fn list_of_instance(os: Os, Id(id): Id, query: Query) -> Reply {
    let (instance, _) = super::find(&os, &id)?;
    let views = of(&os, instance).map(|backup| view(&os, &backup)).collect::<Result<_>>()?;
    reply_with_list(&os, "backups", "id", query, views)
}

async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "backup": view(&os, &find(&os, &id)?)? }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupBody {
    name: String,
    instance: String,
    description: Option<String>,
    #[serde(default, deserialize_with = "input::boolean")]
    incremental: Option<bool>,
}

/// Creates a Trove backup. A non-incremental request starts a full backup. An incremental one needs no work,
/// because the WAL or binlog is archived continuously.
async fn create(mut os: Os, body: Envelope) -> Reply {
    let BackupBody { name, instance: text, description, incremental } = body.open("backup")?;
    description.iter().chain([&name]).try_for_each(|text| input::check_length("backup", text))?;

    let (resource, _) = find_own(&os, &text)?;
    let instance = resource.id;
    let has_base = |state: &State| {
        state.storage.databases.get(&instance).is_some_and(|database| database.backup.full_at.0 > 0)
    };
    os.wait(|state| has_base(state) || !state.takes_writes(instance)).await?;

    if !has_base(&os.state) {
        let why = format!(
            "Instance {instance} has not completed its first automatic backup. Try again in a minute."
        );
        return Err(Fault::new(422, why));
    }

    let backup = Backup { id: Uuid::now_v7(), instance, at: os.cluster().now(), name, description };
    let record = serde_json::to_string(&backup).expect("a backup is plain data");
    let mut annotations =
        AnnotationChange::default().attribute(&format!("{PREFIX}{}", backup.id), Some(record));
    let (resource, _) = find_own(&os, &text)?;
    let expired = recorded(&os.state, resource).filter(|backup| has_expired(&os, backup));
    annotations.attributes.extend(expired.map(|backup| (format!("{PREFIX}{}", backup.id), None)));

    let backup_after = (incremental != Some(true)).then(|| backup.at.into());
    let keep_moment = (os.state.level >= Level::FIFTH).then(|| backup.at.into());
    let request = v1::DatabaseChange { backup_after, keep_moment, ..Default::default() };
    change(&mut os, &text, &request, annotations).await?;

    // Wait, because MariaDB restores only to whole seconds, and the backup must not contain what the client
    // does next.
    let (_, database) = super::find(&os, &text)?;
    if database.engine == Engine::Mysql {
        tokio::time::sleep(Duration::from_millis(1000 - backup.at.0 % 1000)).await;
    }

    accepted(&json!({ "backup": view(&os, &backup)? }))
}

async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let backup = find(&os, &id)?;
    let instance = backup.instance.to_string();
    let (resource, _) = find_own(&os, &instance)?;
    let is_shared = of(&os, resource).any(|other| other.at == backup.at && other.id != backup.id);

    let release_moment = if is_shared { None } else { Some(backup.at.into()) };
    let annotations = AnnotationChange::default().remove_attribute(&format!("{PREFIX}{}", backup.id));
    change(&mut os, &instance, &v1::DatabaseChange { release_moment, ..Default::default() }, annotations)
        .await?;
    empty(StatusCode::ACCEPTED)
}

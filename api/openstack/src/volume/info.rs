//! Volume types, availability zones, extensions, limits and quotas.

use std::collections::BTreeSet;

use axum::{Router, routing::get};
use scp_api_core::authorize::{Action, Scope};
use scp_client::v1::QUOTA_MAX;
use scp_model::{
    Kind, ProjectId,
    tenancy::Quota,
    volume::{REPLICAS, REPLICAS_MAX, SIZE_MIB_MAX},
};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::snapshots;
use crate::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, V1, hex, input, ok, zone};

/// Base of volume type IDs. A type's ID is this plus its number of replicas.
const TYPE_IDS: u128 = 0x5c70_0000_0000_4000_8000_0000_0000_0000;

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/types", get(list_types))
        .route("/types/{id}", get(show_type))
        .route("/types/{id}/extra_specs", get(extra_specs))
        .route("/os-availability-zone", get(zones))
        .route("/os-volume-transfer", get(transfers))
        .route("/os-volume-transfer/detail", get(transfers))
        .route("/extensions", get(extensions))
        .route("/limits", get(limits))
        .route("/os-quota-sets/{id}", get(show_quota).put(update_quota))
        .route("/os-quota-sets/{id}/defaults", get(default_quota))
}

pub(super) fn type_name(replicas: u8) -> String {
    format!("replicas-{replicas}")
}

fn type_id(replicas: u8) -> String {
    Uuid::from_u128(TYPE_IDS + u128::from(replicas)).to_string()
}

/// The replica count of a volume type, given by name or id.
pub(super) fn replicas_of(text: &str) -> Result<u8> {
    let found =
        (1..=REPLICAS_MAX).find(|replicas| type_name(*replicas) == text || type_id(*replicas) == text);
    found.ok_or_else(|| Fault::not_found("Volume type", text))
}

fn type_view(replicas: u8) -> Value {
    json!({
        "id": type_id(replicas),
        "name": type_name(replicas),
        "description": format!("Synchronous replicas, each on another server: {replicas}"),
        "is_public": true,
        "os-volume-type-access:is_public": true,
        "extra_specs": {},
    })
}

async fn list_types(os: Os, mut query: Query) -> Reply {
    let is_private = query.take("is_public").is_some_and(|text| input::truth(&text) == Some(false));
    let views = if is_private { Vec::new() } else { (1..=REPLICAS_MAX).rev().map(type_view).collect() };
    os.list("volume_types", query, views, &["id", "name"])
}

async fn show_type(_: Os, Id(id): Id) -> Reply {
    let replicas = if id == "default" { REPLICAS } else { replicas_of(&id)? };
    ok(&json!({ "volume_type": type_view(replicas) }))
}

async fn extra_specs(_: Os, Id(id): Id) -> Reply {
    ok(&json!({ "extra_specs": type_view(replicas_of(&id)?)["extra_specs"] }))
}

/// Lists the availability zones. A volume's zone does not affect placement: its replicas are spread over the whole city.
async fn zones(os: Os) -> Reply {
    let is_available = os.state.nodes_up().any(|node| node.profile.compute.runs_vms());
    let names: BTreeSet<&str> =
        os.state.nodes.values().map(|node| node.profile.zone.as_str()).chain([zone::ANY]).collect();
    let views =
        names.iter().map(|name| json!({ "zoneName": name, "zoneState": { "available": is_available } }));
    ok(&json!({ "availabilityZoneInfo": views.collect::<Vec<_>>() }))
}

/// Returns an empty list, because no transfer can be created. Horizon requests it with every list of volumes,
/// and with the same filters.
async fn transfers(_: Os) -> Reply {
    ok(&json!({ "transfers": [] }))
}

async fn extensions(_: Os) -> Reply {
    let extensions = [
        ("os-availability-zone", "AvailabilityZones", "Lists availability zones."),
        (
            "os-extended-snapshot-attributes",
            "ExtendedSnapshotAttributes",
            "Shows a snapshot's project and progress.",
        ),
        ("os-image-create", "CreateVolumeExtension", "Creates a volume from an image."),
        ("os-quota-sets", "Quotas", "Shows and changes quotas."),
        ("os-used-limits", "UsedLimits", "Shows usage beside limits."),
        ("os-vol-image-meta", "VolumeImageMetadata", "Shows and changes a volume's image metadata."),
        ("os-vol-tenant-attr", "VolumeTenantAttribute", "Shows a volume's project."),
    ];

    let views = extensions.map(|(alias, name, description)| {
        json!({ "alias": alias, "name": name, "description": description, "links": [], "updated": "2026-01-01T00:00:00+00:00" })
    });
    ok(&json!({ "extensions": views }))
}

/// One line of a quota. A limit of -1 means unlimited.
struct Row {
    name: &'static str,
    limit: i64,
    in_use: u64,
}

#[derive(Default)]
struct InUse {
    volumes: u64,
    snapshots: u64,
    gigabytes: u64,
}

/// Builds the quota rows. Snapshots share their quota with images, and gigabytes are shared with the disks of
/// servers and databases.
fn rows(quota: Quota, volumes: u64, in_use: &InUse) -> [Row; 7] {
    let limit = |value: u64, shift: u8| if value >= QUOTA_MAX { -1 } else { (value >> shift).cast_signed() };
    let row = |name, limit, in_use| Row { name, limit, in_use };
    [
        row("volumes", limit(volumes, 0), in_use.volumes),
        row("snapshots", limit(quota.images, 0), in_use.snapshots),
        row("gigabytes", limit(quota.disk_mib, 10), in_use.gigabytes),
        row("per_volume_gigabytes", limit(SIZE_MIB_MAX, 10), 0),
        row("backups", 0, 0),
        row("backup_gigabytes", 0, 0),
        row("groups", 0, 0),
    ]
}

fn rows_of(os: &Os, project: ProjectId) -> Result<[Row; 7]> {
    os.may(Action::ProjectRead, Scope::Project(project))?;
    let known = os
        .state
        .tenancy
        .projects
        .get(&project)
        .ok_or_else(|| Fault::not_found("Project", &hex(project.0)))?;

    let in_use = InUse {
        volumes: os.state.count_of(project, Kind::Volume),
        snapshots: snapshots::all(os).filter(|(image, _)| image.project == project).count() as u64,
        gigabytes: os.state.usage_of(project).resources.disk_mib.div_ceil(1 << 10),
    };
    Ok(rows(known.quota, os.state.quota_of(project, Kind::Volume), &in_use))
}

async fn limits(os: Os, mut query: Query) -> Reply {
    let project =
        os.project_or_own(query.take("project_id").or_else(|| query.take("tenant_id")).as_deref())?;
    query.finish()?;

    let [volumes, snapshots, gigabytes, _, backups, backup_gigabytes, _] = rows_of(&os, project)?;
    ok(&json!({ "limits": { "rate": [], "absolute": {
        "maxTotalVolumes": volumes.limit,
        "totalVolumesUsed": volumes.in_use,
        "maxTotalSnapshots": snapshots.limit,
        "totalSnapshotsUsed": snapshots.in_use,
        "maxTotalVolumeGigabytes": gigabytes.limit,
        "totalGigabytesUsed": gigabytes.in_use,
        "maxTotalBackups": backups.limit,
        "totalBackupsUsed": backups.in_use,
        "maxTotalBackupGigabytes": backup_gigabytes.limit,
        "totalBackupGigabytesUsed": backup_gigabytes.in_use,
    } } }))
}

fn quota_set(project: ProjectId, rows: &[Row], value: impl Fn(&Row) -> Value) -> Reply {
    let mut set: Map<_, _> = rows.iter().map(|row| (row.name.to_owned(), value(row))).collect();
    set.insert("id".into(), hex(project.0).into());
    ok(&json!({ "quota_set": set }))
}

async fn show_quota(os: Os, Id(id): Id, mut query: Query) -> Reply {
    let project = os.project_or_own(Some(&id))?;
    let has_usage = query.flag("usage")?.unwrap_or_default();
    query.finish()?;
    quota_set(project, &rows_of(&os, project)?, |row| {
        if has_usage {
            json!({ "limit": row.limit, "in_use": row.in_use, "reserved": 0 })
        } else {
            row.limit.into()
        }
    })
}

async fn default_quota(os: Os, Id(id): Id) -> Reply {
    let rows = rows(Quota::default(), Kind::Volume.about().quota, &InUse::default());
    quota_set(os.project_or_own(Some(&id))?, &rows, |row| row.limit.into())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuotaBody {
    #[serde(default, deserialize_with = "input::number")]
    volumes: Option<i32>,
    #[serde(default, deserialize_with = "input::number")]
    snapshots: Option<i32>,
    #[serde(default, deserialize_with = "input::number")]
    gigabytes: Option<i32>,
    #[serde(alias = "project_id")]
    tenant_id: Option<String>,
}

async fn update_quota(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    os.may(Action::ProjectManage, Scope::City)?;
    let project = os.project_or_own(Some(&id))?;
    let body = body.open::<QuotaBody>("quota_set")?;
    let values = [body.volumes, body.snapshots, body.gigabytes];
    if values.iter().flatten().any(|limit| *limit < -1) || body.tenant_id.is_some_and(|tenant| tenant != id) {
        return Err(Fault::bad_request("A quota is at least -1, and is that of the project in the URL."));
    }

    let limit = |value: Option<i32>, shift: u8| {
        value.map(|value| u64::try_from(value).map_or(QUOTA_MAX, |value| (value << shift).min(QUOTA_MAX)))
    };

    let path = format!("/v1/projects/{project}/quota");
    if body.snapshots.or(body.gigabytes).is_some() {
        let quota = json!({ "images": limit(body.snapshots, 0), "disk_mib": limit(body.gigabytes, 10) });
        os.run(V1::put(&path, &quota)).await?;
    }
    if let Some(limit) = limit(body.volumes, 0) {
        os.run(V1::put(format!("{path}/volume"), &json!({ "limit": limit }))).await?;
    }

    quota_set(project, &rows_of(&os, project)?, |row| row.limit.into())
}

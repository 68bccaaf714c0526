//! Trove v1.0 on the platform's managed databases. An instance is a database with all its members.

mod backups;
mod catalog;
mod contents;
mod create;

use axum::{
    Router,
    http::StatusCode,
    routing::{get, post},
};
use scp_api_core::authorize::{Action, Scope};
use scp_client::{problem::shown, v1};
use scp_model::{
    Subject,
    database::{
        Database, DatabaseStatus, Member, MemberPhase,
        fetched::{RESTORE_AWAITS_LOG, RESTORE_REFUSED},
    },
    resource::{Resource, annotation::AnnotationChange},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, V1, empty, hex, input, ok, time};

/// Attribute that records the last requested flavor, because several flavors may match the instance's size.
const FLAVOR: &str = "flavor";
/// How long the primary of a new instance may fail before the instance is in `ERROR`.
const FAILING_MS_MAX: u64 = 10 * 60_000;

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/instances", get(list).post(create::create))
        .route("/instances/detail", get(list))
        .route("/instances/{id}", get(show).put(update).patch(update).delete(delete))
        .route("/instances/{id}/action", post(run_action))
        .merge(backups::routes())
        .merge(catalog::routes())
        .merge(contents::routes())
}

fn find<'a>(os: &'a Os, id: &str) -> Result<(&'a Resource, &'a Database)> {
    os.resource("Instance", id)
}

/// An instance that the caller may change.
fn find_own<'a>(os: &'a Os, id: &str) -> Result<(&'a Resource, &'a Database)> {
    let (resource, database) = find(os, id)?;
    os.may(Action::ResourceManage, resource.project.map_or(Scope::City, Scope::Project))?;
    Ok((resource, database))
}

/// Builds a paginated list response in Trove's format, which puts the next page's link under `links`. `id`
/// names the field that serves as the pagination marker.
fn reply_with_list(os: &Os, key: &str, id: &str, mut query: Query, views: Vec<Value>) -> Reply {
    let page = query.page(os, &[])?;
    query.finish()?;
    let paged = page.of(os, views, |view, _| view[id].clone())?;
    let mut body = json!({ key: paged.items });
    if let Some(next) = paged.next {
        body["links"] = json!([{ "rel": "next", "href": next }]);
    }

    ok(&body)
}

/// Returns a new instance's primary if it has failed: its restore was refused, or it keeps failing. As in
/// Trove, a failed instance remains until its user deletes it.
fn failed_primary<'a>(os: &Os, status: &'a DatabaseStatus) -> Option<&'a Member> {
    let primary =
        status.members.get(&status.primary?).filter(|member| member.phase == MemberPhase::Failing)?;
    let why = primary.message.as_deref().filter(|why| *why != RESTORE_AWAITS_LOG)?;
    let is_final =
        why.starts_with(RESTORE_REFUSED) || os.cluster().now().since_ms(primary.since) >= FAILING_MS_MAX;
    (status.generation == 0 && is_final).then_some(primary)
}

fn view(os: &Os, resource: &Resource, database: &Database) -> Value {
    let subject = Subject::Resource(resource.key());
    let stored = os.state.storage.databases.get(&resource.id);
    let takes_writes = os.state.takes_writes(resource.id);
    let failed = stored.and_then(|status| failed_primary(os, status));
    let status = match stored {
        Some(status) if status.is_lost() || failed.is_some() => "ERROR",
        Some(status) if status.generation == 0 => "BUILD",
        Some(status) if status.restarting.is_some() => "RESIZE",
        Some(_) | None => "ACTIVE",
    };

    let outside = database.outside.as_ref();
    let network = database.network.map(|id| id.to_string());
    let private =
        database.addresses.iter().map(|at| json!({ "address": at, "type": "private", "network": network }));
    let public =
        outside.and_then(|outside| outside.address).map(|at| json!({ "address": at, "type": "public" }));
    let addresses: Vec<Value> = private.chain(public).collect();

    let allowed: Vec<String> =
        outside.iter().flat_map(|outside| &outside.from).map(ToString::to_string).collect();
    let mut view = json!({
        "id": resource.id.to_string(),
        "name": os.state.display_name(subject),
        "tenant_id": resource.project.map(|project| hex(project.0)),
        "status": status,
        "operating_status": if takes_writes { "HEALTHY" } else { "UNKNOWN" },
        "flavor": { "id": catalog::flavor_of(os, resource, database), "links": [] },
        "volume": { "size": database.resources.disk_mib.div_ceil(1 << 10) },
        "datastore": catalog::datastore_of(os, resource, database),
        "hostname": os.state.database_name(resource),
        "ip": addresses.iter().map(|entry| &entry["address"]).collect::<Vec<_>>(),
        "addresses": addresses,
        "access": { "is_public": outside.is_some(), "allowed_cidrs": allowed },
        "created": timestamp(resource.created_at),
        "updated": timestamp(os.updated_at(subject, resource.created_at)),
        "links": [{ "rel": "self", "href": os.url(&format!("/database/v1.0/{}/instances/{}", hex(os.project.0), resource.id)) }],
    });

    if let Some(primary) = failed {
        view["fault"] =
            json!({ "message": primary.message, "created": timestamp(primary.since), "details": "" });
    }

    view
}

/// Formats a time for Trove, without a fraction or a zone.
fn timestamp(at: scp_model::Timestamp) -> String {
    time::seconds(at).trim_end_matches('Z').to_owned()
}

async fn list(os: Os, mut query: Query) -> Reply {
    // Ignore `include_clustered`, because no instance belongs to a Trove cluster.
    query.flag("include_clustered")?;
    let own = os.resources::<Database>().filter(|(resource, _)| resource.project == Some(os.project));
    let views = own.map(|(resource, database)| view(&os, resource, database)).collect();
    reply_with_list(&os, "instances", "id", query, views)
}

async fn show(os: Os, Id(id): Id) -> Reply {
    let (resource, database) = find(&os, &id)?;
    ok(&json!({ "instance": view(&os, resource, database) }))
}

async fn change(
    os: &mut Os,
    id: &str,
    change: &v1::DatabaseChange,
    annotations: AnnotationChange,
) -> Result<()> {
    let (resource, _) = find_own(os, id)?;
    let path = format!("/v1/databases/{}", resource.id);
    os.change(|_| Ok(V1::patch(&path, change).annotations(annotations.clone()))).await
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Access {
    is_public: Option<bool>,
    allowed_cidrs: Option<Vec<String>>,
}

impl Access {
    /// Returns the instance's public access settings, or `None` if it is to be private. `before` holds the
    /// currently allowed CIDRs if the instance is already public.
    fn public(self, before: Option<Vec<String>>) -> Result<Option<v1::DatabasePublic>> {
        if self.is_public.unwrap_or(before.is_some()) {
            // Trove admits everybody unless it is given ranges, and also clients without TLS.
            let requires_tls = before.is_none().then_some(false);
            let ranges = self.allowed_cidrs.or(before).filter(|ranges| !ranges.is_empty());
            let allow = ranges.unwrap_or_else(|| vec![scp_model::network::IpRange::ALL_IPV4.to_string()]);
            return Ok(Some(v1::DatabasePublic { external_network: None, allow, requires_tls }));
        }

        if self.allowed_cidrs.is_some_and(|ranges| !ranges.is_empty()) {
            return Err(Fault::unsupported("allowed_cidrs for an instance that is not public"));
        }
        Ok(None)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Update {
    name: Option<String>,
    access: Option<Access>,
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let (_, database) = find_own(&os, &id)?;
    let outside = database.outside.as_ref();
    let before = outside.map(|outside| outside.from.iter().map(ToString::to_string).collect());
    let body: Update = body.open("instance")?;
    let public = body.access.unwrap_or_default().public(before)?;
    let access = v1::DatabaseChange { private: Some(public.is_none()), public, ..Default::default() };
    change(&mut os, &id, &access, AnnotationChange::default().display_name(body.name)).await?;
    empty(StatusCode::ACCEPTED)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Size {
    #[serde(default, deserialize_with = "input::number")]
    size: Option<u32>,
    /// Accepted because clients send it as null.
    #[serde(rename = "type")]
    volume_type: Option<String>,
}

impl Size {
    fn mib(self) -> Result<Option<u64>> {
        match self.volume_type.filter(|volume_type| !volume_type.is_empty()) {
            Some(_) => Err(Fault::unsupported("A volume type for a database")),
            None => Ok(self.size.map(|gib| u64::from(gib) << 10)),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Resize {
    #[serde(rename = "flavorRef")]
    flavor: Option<Value>,
    volume: Option<Size>,
}

async fn run_action(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    find_own(&os, &id)?;
    let mut wanted = v1::DatabaseChange::default();
    let mut annotations = AnnotationChange::default();
    let (action, body) = body.single()?;
    match action.as_str() {
        "restart" => wanted.restart = Some(true),
        "resize" => {
            let Resize { flavor, volume } = input::typed(&action, body)?;
            wanted.storage_mib = volume.map(Size::mib).transpose()?.flatten();
            if let Some(flavor) = flavor.map(|flavor| catalog::referenced_flavor(&os, &flavor)).transpose()? {
                wanted.vcpus = Some(flavor.resources.vcpus);
                wanted.memory_mib = Some(flavor.resources.memory_mib);
                annotations = annotations.attribute(FLAVOR, Some(flavor.id.to_string()));
            }
        }
        _ => return Err(Fault::unsupported(&format!("The action {}", shown(&action)))),
    }

    change(&mut os, &id, &wanted, annotations).await?;
    empty(StatusCode::ACCEPTED)
}

async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let (resource, _) = find_own(&os, &id)?;
    // Refuse the deletion while the instance has backups: they would be deleted with it, but Trove's users
    // expect them to outlive it.
    if let Some(backup) = backups::of(&os, resource).next() {
        let why =
            format!("Instance {id} has backups, which cannot be restored without it. Delete them first");
        return Err(Fault::conflict(format!("{why}: openstack database backup delete {}", backup.id)));
    }

    let path = format!("/v1/databases/{}", resource.id);
    os.run(V1::delete(path)).await?;
    empty(StatusCode::ACCEPTED)
}

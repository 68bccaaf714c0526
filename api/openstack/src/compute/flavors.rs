//! Flavors. All are public, and none has swap, a second disk or extra specs.

use axum::http::StatusCode;
use scp_api_core::authorize::{Action, Scope};
use scp_model::{FlavorId, Subject, resource::annotation::AnnotationChange, vm::flavor::Flavor};
use scp_state::{NameScope, State};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{MIB_PER_GIB, links};
use crate::{Envelope, Fault, Id, Ids, Os, Query, Reply, Result, V1, empty, input, ok};

/// Attribute with a flavor ID that its creator has chosen and that is not a UUID.
const CHOSEN_ID: &str = "id";

pub(crate) fn id_of(state: &State, flavor: &Flavor) -> String {
    match state.annotations(Subject::Flavor(flavor.id)).attribute(CHOSEN_ID) {
        Some(chosen) => chosen.to_owned(),
        None => flavor.id.to_string(),
    }
}

pub(crate) fn find<'a>(os: &'a Os, id: &str) -> Result<&'a Flavor> {
    let found = os.state.compute.flavors.values().find(|flavor| id_of(&os.state, flavor) == id);
    found.ok_or_else(|| Fault::not_found("Flavor", id))
}

fn summary(os: &Os, flavor: &Flavor) -> Value {
    let id = id_of(&os.state, flavor);
    json!({ "links": links(os, "flavors", &id), "id": id, "name": os.state.display_name(Subject::Flavor(flavor.id)) })
}

fn detail(os: &Os, flavor: &Flavor) -> Value {
    let mut view = summary(os, flavor);
    for (key, value) in [
        ("ram", json!(flavor.resources.memory_mib)),
        ("vcpus", json!(flavor.resources.vcpus)),
        ("disk", json!(flavor.resources.disk_mib.div_ceil(MIB_PER_GIB))),
        ("swap", json!("")),
        ("rxtx_factor", json!(1.0)),
        ("OS-FLV-EXT-DATA:ephemeral", json!(0)),
        ("OS-FLV-DISABLED:disabled", json!(false)),
        ("os-flavor-access:is_public", json!(true)),
    ] {
        view[key] = value;
    }
    view
}

fn reply_with_list(os: &Os, mut query: Query, view: fn(&Os, &Flavor) -> Value) -> Reply {
    let page = query.page(os, &["id", "flavorid", "name", "memory_mb", "vcpus", "root_gb", "created_at"])?;
    let min_disk = query.number("minDisk")?.unwrap_or_default();
    let min_ram = query.number("minRam")?.unwrap_or_default();

    let is_public = match query.take("is_public").filter(|text| !text.eq_ignore_ascii_case("none")) {
        Some(text) => input::truth(&text).ok_or_else(|| Fault::bad_request("Invalid is_public filter."))?,
        None => true,
    };
    query.finish()?;

    let fits = |flavor: &&Flavor| {
        flavor.resources.disk_mib.div_ceil(MIB_PER_GIB) >= min_disk && flavor.resources.memory_mib >= min_ram
    };
    let mut flavors: Vec<&Flavor> =
        os.state.compute.flavors.values().filter(|flavor| is_public && fits(flavor)).collect();
    // Sort largest first. Paging reverses the order, so clients see the smallest first.
    flavors.sort_by_key(|flavor| std::cmp::Reverse((flavor.resources.memory_mib, flavor.id)));

    let field = |flavor: &&Flavor, key: &str| match key {
        "name" => json!(os.state.display_name(Subject::Flavor(flavor.id))),
        "memory_mb" => json!(flavor.resources.memory_mib),
        "vcpus" => json!(flavor.resources.vcpus),
        "root_gb" => json!(flavor.resources.disk_mib),
        "created_at" => json!(flavor.created_at.0),
        _ => json!(id_of(&os.state, flavor)),
    };
    page.of(os, flavors, field)?.reply(os, "flavors", |flavor| view(os, flavor))
}

pub(super) async fn list(os: Os, query: Query) -> Reply {
    reply_with_list(&os, query, summary)
}

pub(super) async fn list_details(os: Os, query: Query) -> Reply {
    reply_with_list(&os, query, detail)
}

pub(super) async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "flavor": detail(&os, find(&os, &id)?) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewFlavor {
    name: String,
    id: Option<Value>,
    #[serde(default, deserialize_with = "input::number")]
    ram: Option<u32>,
    #[serde(default, deserialize_with = "input::number")]
    vcpus: Option<u32>,
    #[serde(default, deserialize_with = "input::number")]
    disk: Option<u32>,
    #[serde(default, deserialize_with = "input::number")]
    swap: Option<u32>,
    #[serde(default, deserialize_with = "input::number", rename = "OS-FLV-EXT-DATA:ephemeral")]
    ephemeral: Option<u32>,
    #[serde(default, deserialize_with = "input::boolean", rename = "os-flavor-access:is_public")]
    is_public: Option<bool>,
    rxtx_factor: Option<f64>,
}

impl NewFlavor {
    fn check(&self) -> Result<()> {
        let lacking = [
            (self.swap.unwrap_or(0) > 0, "A flavor with swap"),
            (self.ephemeral.unwrap_or(0) > 0, "A flavor with an ephemeral disk"),
            (self.is_public == Some(false), "A private flavor"),
            (self.rxtx_factor.is_some_and(|factor| (factor - 1.0).abs() > f64::EPSILON), "rxtx_factor"),
            (self.disk.unwrap_or(0) == 0, "A flavor without a disk of at least 1 GB"),
        ];

        match lacking.into_iter().find(|(is_requested, _)| *is_requested) {
            Some((_, what)) => Err(Fault::unsupported(what)),
            None => super::check_name(&self.name),
        }
    }

    fn chosen_id(&self) -> Result<Option<String>> {
        let id = match &self.id {
            None | Some(Value::Null) => return Ok(None),
            Some(Value::String(text)) if text.is_empty() || text == "auto" => return Ok(None),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        };
        input::check_length("id", &id)?;

        let has_valid_characters = id.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        // `detail` is taken by the route that lists flavors.
        if !has_valid_characters || id == "detail" {
            return Err(Fault::bad_request("Invalid input for id: use letters, digits, '.', '_' and '-'."));
        }
        Ok(Some(id))
    }
}

pub(super) async fn create(mut os: Os, body: Envelope) -> Reply {
    os.may(Action::FlavorManage, Scope::City)?;
    let body: NewFlavor = body.open("flavor")?;
    body.check()?;

    let chosen = body.chosen_id()?;
    let has_name = |id: &FlavorId| os.state.display_name(Subject::Flavor(*id)) == body.name;
    if os.state.compute.flavors.keys().any(has_name)
        || chosen.as_ref().is_some_and(|id| find(&os, id).is_ok())
    {
        return Err(Fault::conflict("A flavor with this name or id exists already."));
    }

    let resources = json!({
        "vcpus": body.vcpus.unwrap_or(0),
        "memory_mib": body.ram.unwrap_or(0),
        "disk_mib": u64::from(body.disk.unwrap_or(0)) * MIB_PER_GIB,
    });

    let annotations = AnnotationChange::default().attribute(CHOSEN_ID, chosen.clone());
    let request = |_: &Os, name: String| {
        Ok(V1::post("/v1/flavors", &json!({ "name": name, "resources": resources }))
            .annotations(annotations.clone()))
    };
    let id = os.create(NameScope::Flavors, &body.name, request).await?;

    let shown_id = chosen.unwrap_or_else(|| id.to_string());
    ok(&json!({ "flavor": detail(&os, find(&os, &shown_id)?) }))
}

pub(super) async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let id = find(&os, &id)?.id;
    os.run(V1::delete(format!("/v1/flavors/{id}"))).await?;
    empty(StatusCode::ACCEPTED)
}

pub(super) async fn extra_specs(os: Os, Id(id): Id) -> Reply {
    find(&os, &id)?;
    ok(&json!({ "extra_specs": {} }))
}

pub(super) async fn extra_spec(os: Os, Ids(id, key): Ids) -> Reply {
    find(&os, &id)?;
    Err(Fault::not_found("Extra spec", &key))
}

pub(super) async fn set_extra_specs(os: Os, Id(id): Id, body: Envelope) -> Reply {
    find(&os, &id)?;
    os.may(Action::FlavorManage, Scope::City)?;

    let specs: serde_json::Map<String, Value> = body.open("extra_specs")?;
    if !specs.is_empty() {
        return Err(Fault::unsupported("A flavor with extra specs"));
    }
    ok(&json!({ "extra_specs": {} }))
}

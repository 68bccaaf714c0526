//! Lists, shows, updates and deletes servers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use axum::http::StatusCode;
use regex::{Regex, RegexBuilder};
use scp_api_core::authorize::{Action, Scope};
use scp_model::{
    ProjectId, Subject, Timestamp, VmId,
    resource::annotation::AnnotationChange,
    vm::{GuestSetup, PASSWORD_ATTRIBUTE, Vm, control::VmAction},
};
use scp_server::routes::vm_control;
use scp_state::NameScope;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    status::Status,
    view::{self, ACCESS_IPV4, ACCESS_IPV6, Detail, RESERVATION, Viewer},
};
use crate::{Envelope, Fault, Id, Ids, Os, Query, Reply, Result, V1, empty, input, names, ok, time};

/// Maximum compiled size of a filter's regular expression. Matching takes linear time.
const REGEX_BYTES_MAX: usize = 1 << 20;
const SORT_KEYS: [&str; 8] =
    ["id", "uuid", "created_at", "updated_at", "display_name", "vm_state", "availability_zone", "key_name"];

/// The filters of a server list. A server must match all of them.
struct Filter {
    /// `None` matches all projects.
    project: Option<ProjectId>,
    name: Option<Regex>,
    ipv4: Option<Regex>,
    ipv6: Option<Regex>,
    statuses: Vec<String>,
    changes_since: Option<Timestamp>,
    /// Exact-match filters: each pair is a key for [`field`] and the value that the server must have.
    equal: Vec<(&'static str, String)>,
}

fn take_pattern(query: &mut Query, key: &str) -> Result<Option<Regex>> {
    let compile = |text: String| {
        // Also match the text literally: a client that looks a server up by name sends that name, which need
        // not be a valid expression.
        let build = |text: &str| RegexBuilder::new(text).size_limit(REGEX_BYTES_MAX).build();
        let literal = regex::escape(&text);
        let either =
            build(&text).and_then(|_| build(&format!("{literal}|{text}"))).or_else(|_| build(&literal));
        either.map_err(|_| Fault::bad_request(format!("The filter {key} is too long.")))
    };
    query.take(key).map(compile).transpose()
}

impl Filter {
    fn take(os: &Os, query: &mut Query) -> Result<Self> {
        let named = query.take("project_id").or(query.take("tenant_id"));
        let wants_all_projects = query.flag("all_tenants")?.unwrap_or_default();
        if wants_all_projects && !os.is_admin() {
            return Err(Fault::forbidden("Only administrators list the servers of all projects."));
        }
        let project = if wants_all_projects && named.is_none() {
            None
        } else {
            Some(os.project_or_own(named.as_deref())?)
        };

        if query.flag("deleted")? == Some(true) {
            return Err(Fault::unsupported("A list of deleted servers"));
        }

        let mut keys = vec![
            "image",
            "flavor",
            "uuid",
            "user_id",
            "key_name",
            "availability_zone",
            RESERVATION,
            "vm_state",
        ];
        if os.is_admin() {
            keys.push("host");
        }

        Ok(Self {
            project,
            name: take_pattern(query, "name")?,
            ipv4: take_pattern(query, "ip")?,
            ipv6: take_pattern(query, "ip6")?,
            statuses: query.take_all("status"),
            changes_since: query
                .take("changes-since")
                .map(|text| time::parse("changes-since", &text))
                .transpose()?,
            equal: keys.into_iter().filter_map(|key| Some((key, query.take(key)?))).collect(),
        })
    }

    fn keeps<'a>(&self, os: &'a Os, viewer: &Viewer<'a>, vm: &'a Vm) -> bool {
        let state = &*os.state;
        let subject = Subject::Vm(vm.id);

        let has_address = |pattern: &Regex, is_of_family: fn(&IpAddr) -> bool| {
            let addresses = state.ports_of(vm.id).flat_map(|(_, port)| &port.addresses);
            addresses
                .filter(|address| is_of_family(address))
                .any(|address| pattern.is_match(&address.to_string()))
        };
        let has_status = |wanted: &String| wanted.eq_ignore_ascii_case(Status::of(state, vm).status);

        self.name.as_ref().is_none_or(|name| name.is_match(state.display_name(subject)))
            && self.ipv4.as_ref().is_none_or(|pattern| has_address(pattern, IpAddr::is_ipv4))
            && self.ipv6.as_ref().is_none_or(|pattern| has_address(pattern, IpAddr::is_ipv6))
            && (self.statuses.is_empty() || self.statuses.iter().any(has_status))
            && self.changes_since.is_none_or(|since| os.updated_at(subject, vm.status.since) >= since)
            && self.equal.iter().all(|(key, wanted)| field(os, viewer, vm, key) == **wanted)
    }
}

/// The value of a field by which a list is filtered or sorted.
fn field<'a>(os: &'a Os, viewer: &Viewer<'a>, vm: &'a Vm, key: &str) -> Value {
    let state = &*os.state;
    let subject = Subject::Vm(vm.id);
    match key {
        "created_at" => json!(vm.created_at.0),
        "updated_at" => json!(os.updated_at(subject, vm.status.since).0),
        "display_name" => json!(state.display_name(subject)),
        "vm_state" => json!(Status::of(state, vm).vm_state),
        "availability_zone" => json!(view::zone(state, vm)),
        "host" => json!(view::host(state, vm)),
        "key_name" => json!(viewer.key_name(vm)),
        "flavor" => json!(viewer.flavor_id(vm)),
        "image" if state.boot_volume_of(vm.id).is_some() => Value::Null,
        "image" => json!(vm.spec.image.to_string()),
        "user_id" => json!(os.creator(subject)),
        RESERVATION => json!(state.annotations(subject).attribute(RESERVATION)),
        _ => json!(vm.id.to_string()),
    }
}

fn reply_with_list<'a, V: Serialize>(
    os: &'a Os,
    mut query: Query,
    view: impl Fn(&Viewer<'a>, &'a Vm) -> V,
) -> Reply {
    let page = query.page(os, &SORT_KEYS)?;
    let filter = Filter::take(os, &mut query)?;
    query.finish()?;
    os.may(Action::VmRead, filter.project.map_or(Scope::City, Scope::Project))?;

    let viewer = Viewer::new(os);
    let mut vms: Vec<&Vm> = match filter.project {
        Some(project) => os.state.vms_of(project).collect(),
        None => os.state.compute.vms.values().collect(),
    };

    vms.retain(|vm| filter.keeps(os, &viewer, vm));
    vms.sort_unstable_by_key(|vm| (vm.created_at, vm.id));
    page.of(os, vms, |vm, key| field(os, &viewer, vm, key))?.reply(os, "servers", |vm| view(&viewer, vm))
}

pub(super) async fn list(os: Os, query: Query) -> Reply {
    reply_with_list(&os, query, |_, vm| view::summary(&os, vm))
}

pub(super) async fn list_details(os: Os, query: Query) -> Reply {
    reply_with_list(&os, query, |viewer, vm| viewer.server(vm, Detail::Extended))
}

pub(super) async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "server": Viewer::new(&os).server(os.vm(&id)?, Detail::Extended) }))
}

/// The response body for an update or a rebuild.
pub(super) fn basic(os: &Os, id: VmId) -> Result<Value> {
    Ok(json!({ "server": Viewer::new(os).server(os.vm(&id.to_string())?, Detail::Basic) }))
}

/// The fields that a creation, an update and a rebuild share.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Described {
    pub(super) name: Option<String>,
    #[serde(rename = "accessIPv4")]
    access_ipv4: Option<String>,
    #[serde(rename = "accessIPv6")]
    access_ipv6: Option<String>,
    #[serde(rename = "OS-DCF:diskConfig")]
    disk_config: Option<DiskConfig>,
}

/// Whether cloud-init grows the root partition and its file system with the disk.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum DiskConfig {
    Auto,
    Manual,
}

impl Described {
    pub(super) const FIELDS: [&'static str; 4] = ["name", "accessIPv4", "accessIPv6", "OS-DCF:diskConfig"];

    /// Removes the named `fields` from a request body, and parses them.
    pub(super) fn take(body: &mut Value, fields: &[&str]) -> Result<Self> {
        let taken = fields.iter().filter_map(|key| body.as_object_mut()?.remove_entry(*key));
        input::typed("server", Value::Object(taken.collect()))
    }

    pub(super) fn keeps_partitions(&self) -> Option<bool> {
        self.disk_config.map(|mode| mode == DiskConfig::Manual)
    }

    /// Gives an existing server the requested `diskConfig`.
    pub(super) async fn set_up(&self, os: &mut Os, id: VmId) -> Result<()> {
        let spec = os.vm(&id.to_string())?.spec.clone();
        let changed = self.keeps_partitions().filter(|keeps| *keeps != spec.setup.keeps_partitions);
        let Some(keeps_partitions) = changed else { return Ok(()) };
        os.may(Action::VmManage, Scope::Project(spec.project))?;
        let setup = GuestSetup { keeps_partitions, ..spec.setup.clone() };
        os.commit(vm_control::command(id, VmAction::SetUp(setup)), None).await
    }

    /// The annotations that store the access addresses.
    pub(super) fn annotations(&self) -> Result<AnnotationChange> {
        self.name.as_deref().map_or(Ok(()), super::check_name)?;
        Ok(AnnotationChange::default()
            .attribute(ACCESS_IPV4, canonical::<Ipv4Addr>(ACCESS_IPV4, self.access_ipv4.as_deref())?)
            .attribute(ACCESS_IPV6, canonical::<Ipv6Addr>(ACCESS_IPV6, self.access_ipv6.as_deref())?))
    }
}

/// Normalises an address. An empty text removes the address.
fn canonical<A: std::str::FromStr + ToString>(field: &str, text: Option<&str>) -> Result<Option<String>> {
    let parse = |text: &str| match text.parse::<A>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) if text.is_empty() => Ok(String::new()),
        Err(_) => {
            Err(Fault::bad_request(format!("Invalid input for {field}: not an address of this family.")))
        }
    };
    text.map(parse).transpose()
}

/// Sets the VM's display name, and changes its platform name to the closest valid name that is not taken.
pub(super) async fn rename(os: &mut Os, id: VmId, name: &str, annotations: AnnotationChange) -> Result<()> {
    let subject = Subject::Vm(id);
    let project = os.vm(&id.to_string())?.spec.project;

    if os.state.display_name(subject) == name {
        return os.annotate(subject, annotations).await;
    }

    let annotations = annotations.display_name(Some(name.to_owned()));
    if names::gives_vm_name(name, &os.vm(&id.to_string())?.spec.name) {
        return os.annotate(subject, annotations).await;
    }

    let free = names::free(&os.state, NameScope::Vms(project), name);
    let request = V1::patch(format!("/v1/vms/{id}"), &json!({ "name": free }));
    os.run(request.annotations(annotations)).await
}

pub(super) async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let id = os.vm(&id)?.id;
    let body: Described = body.open("server")?;
    let annotations = body.annotations()?;
    body.set_up(&mut os, id).await?;
    match &body.name {
        Some(name) => rename(&mut os, id, name, annotations).await?,
        None => os.annotate(Subject::Vm(id), annotations).await?,
    }

    ok(&basic(&os, id)?)
}

pub(super) async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let id = os.vm(&id)?.id;
    // Nova powers a deleted server off.
    os.run(V1::delete(format!("/v1/vms/{id}?force=true"))).await?;
    empty(StatusCode::NO_CONTENT)
}

pub(super) async fn addresses(os: Os, Id(id): Id) -> Reply {
    let ports = view::ports(&os.state, os.vm(&id)?);
    ok(&json!({ "addresses": view::addresses(&os.state, &ports, Detail::Basic) }))
}

pub(super) async fn addresses_in(os: Os, Ids(id, network): Ids) -> Reply {
    let mut addresses = view::addresses(&os.state, &view::ports(&os.state, os.vm(&id)?), Detail::Basic);
    addresses.retain(|name, _| *name == network);
    if addresses.is_empty() { Err(Fault::not_found("Network", &network)) } else { ok(&addresses) }
}

pub(super) async fn password(os: Os, Id(id): Id) -> Reply {
    let password = os.state.annotations(Subject::Vm(os.vm(&id)?.id)).attribute(PASSWORD_ATTRIBUTE);
    ok(&json!({ "password": password.unwrap_or_default() }))
}

pub(super) async fn clear_password(mut os: Os, Id(id): Id) -> Reply {
    let subject = Subject::Vm(os.vm(&id)?.id);
    os.annotate(subject, AnnotationChange::default().remove_attribute(PASSWORD_ATTRIBUTE)).await?;
    empty(StatusCode::NO_CONTENT)
}

//! Creates servers. Each is one command, with its new ports; its new volumes are created before it, and deleted again if it is
//! refused. A request with several commands is an [operation](crate::operation), which is published (kept on
//! failure) with its first server.

use std::{net::IpAddr, time::Duration};

use axum::{
    Extension,
    http::{HeaderValue, header},
};
use scp_api_core::authorize::{Action, Scope};
use scp_client::{
    problem::Code,
    v1::{VmCreate, VmPort},
};
use scp_model::{
    ResourceId, Subject, VmId,
    network::spec::{Network, Port},
    resource::annotation::AnnotationChange,
    vm::control::{GroupPolicy, ServerGroup},
};
use scp_server::frame::RequestId;
use scp_state::NameScope;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    block_devices::{Disks, Mapping, invalid},
    flavors, hardware, interfaces, keypairs, links, metadata, security_groups,
    servers::Described,
    view::{self, CREATE_REQUEST, KEY_NAME, RESERVATION},
};
use crate::{
    Envelope, Fault, Os, Reply, Result, Steps, V1, accepted, input, network::ensure_default_group, zone,
};

/// Maximum number of servers in one request. Each takes a commit, and the request has a time limit.
const COUNT_MAX: u32 = 100;
/// Timeout for a VM's deletion. A node removes a VM within seconds, and only then are its volumes free.
const DELETED_WITHIN: Duration = Duration::from_secs(20);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewServer {
    #[serde(rename = "imageRef")]
    image: Option<String>,
    #[serde(rename = "flavorRef")]
    flavor: Value,
    #[serde(default)]
    block_device_mapping_v2: Vec<Mapping>,
    #[serde(default)]
    networks: Vec<Nic>,
    #[serde(default)]
    security_groups: Vec<GroupName>,
    key_name: Option<String>,
    user_data: Option<String>,
    metadata: Option<metadata::Metadata>,
    availability_zone: Option<String>,
    #[serde(default, deserialize_with = "input::number")]
    min_count: Option<u32>,
    #[serde(default, deserialize_with = "input::number")]
    max_count: Option<u32>,
    #[serde(default, deserialize_with = "input::boolean")]
    return_reservation_id: Option<bool>,
    #[serde(default, deserialize_with = "input::boolean")]
    config_drive: Option<bool>,
    /// The guest's root password. If absent, none is generated or returned.
    #[serde(rename = "adminPass")]
    admin_password: Option<String>,
    /// Accepted because clients send these fields as empty lists.
    #[serde(default)]
    personality: Vec<Value>,
    #[serde(default)]
    tags: Vec<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Nic {
    uuid: Option<String>,
    port: Option<String>,
    fixed_ip: Option<IpAddr>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GroupName {
    pub(super) name: String,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Hints {
    group: Option<String>,
}

/// The settings that all servers of one request share.
#[derive(Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The id of the first server, which is the one that the response returns.
    pub(crate) first: VmId,
    name: String,
    min: u32,
    max: u32,
    template: VmCreate,
    annotations: AnnotationChange,
    disks: Disks,
}

impl NewServer {
    /// Returns the minimum and maximum number of servers.
    fn counts(&self) -> Result<(u32, u32)> {
        let min = self.min_count.unwrap_or(1);
        let max = self.max_count.unwrap_or(min);
        if min == 0 || max < min || max > COUNT_MAX {
            let rule = format!("1 <= min_count <= max_count <= {COUNT_MAX}");
            return Err(Fault::bad_request(format!("Invalid input for the number of servers: {rule}.")));
        }
        Ok((min, max))
    }

    fn check(&self) -> Result<()> {
        let lacking = [
            (self.config_drive == Some(true), "A config drive"),
            (!self.personality.is_empty(), "Injecting files"),
            (!self.tags.is_empty(), "A server with tags"),
        ];

        if let Some((_, what)) = lacking.into_iter().find(|(is_requested, _)| *is_requested) {
            return Err(Fault::unsupported(what));
        }

        self.metadata.as_ref().map_or(Ok(()), metadata::check)
    }

    async fn plan(self, os: &mut Os, name: String, described: &Described, hints: Hints) -> Result<Plan> {
        let (min, max) = self.counts()?;
        self.check()?;

        // The zone that stands for any is only recorded, unless a node really is in a zone of that name.
        let requested_zone = self.availability_zone.filter(|name| !name.is_empty());
        let is_any_zone =
            requested_zone.as_deref() == Some(zone::ANY) && !zone::has_node(&os.state, zone::ANY);
        let (placement_zone, recorded_zone) =
            if is_any_zone { (None, requested_zone) } else { (requested_zone, None) };
        let annotations = described.annotations()?.attribute(zone::REQUESTED, recorded_zone);
        let flavor = flavors::find(os, &super::reference_id(&self.flavor)).map_err(invalid)?.id;

        let key_name = self.key_name.filter(|name| !name.is_empty());
        let keypair =
            key_name.as_deref().map(|name| keypairs::find(os, name).map_err(invalid)).transpose()?;
        let mut template = VmCreate {
            project: Some(os.project.to_string()),
            flavor: flavor.to_string(),
            keypairs: keypair.map(|keypair| keypair.id.to_string()).into_iter().collect(),
            // Python's Base64 encoder inserts line breaks.
            user_data_base64: self.user_data.map(|text| text.split_ascii_whitespace().collect()),
            zone: placement_zone,
            root_password: self.admin_password.filter(|password| !password.is_empty()),
            keep_partitions: described.keeps_partitions().unwrap_or_default(),
            ..VmCreate::default()
        };

        join_group(os, hints.group.as_deref(), &mut template)?;
        let disks = Disks::of(os, self.image.as_deref(), self.block_device_mapping_v2)?;
        template.image = disks.image.map(|image| image.to_string()).unwrap_or_default();
        template.ports = ports(os, self.networks, &self.security_groups).await?;

        let annotations =
            annotations.attribute(KEY_NAME, key_name).merge_metadata(self.metadata.unwrap_or_default());
        Ok(Plan { first: VmId(Uuid::now_v7()), name, min, max, template, annotations, disks })
    }
}

fn join_group(os: &Os, id: Option<&str>, vm: &mut VmCreate) -> Result<()> {
    let Some(id) = id else { return Ok(()) };
    let (resource, group) = super::own::<ServerGroup>(os, os.project, "Server group", id).map_err(invalid)?;
    let field = match group.policy {
        GroupPolicy::Affinity => &mut vm.affinity,
        GroupPolicy::AntiAffinity => &mut vm.anti_affinity,
    };
    *field = Some(resource.name.to_string());
    Ok(())
}

/// Resolves the requested NICs to ports. The security groups in `names` apply only to new ports, not to existing ones.
async fn ports(os: &mut Os, mut nics: Vec<Nic>, names: &[GroupName]) -> Result<Vec<VmPort>> {
    let project = os.project;
    if nics.is_empty() {
        let network = interfaces::only_network(os, project)?;
        nics.push(Nic { uuid: network.map(|id| id.to_string()), port: None, fixed_ip: None });
    } else if nics.iter().any(|nic| nic.uuid.is_none() && nic.port.is_none()) {
        return Err(Fault::bad_request("Invalid input for networks: each needs a uuid or a port."));
    }

    let default = ensure_default_group(os, project).await?;
    let named = names.iter().map(|name| security_groups::named(os, project, &name.name).map_err(invalid));
    let named: Vec<ResourceId> = named.collect::<Result<_>>()?;
    nics.iter().map(|nic| port(os, nic, &named, default)).collect()
}

fn port(os: &Os, nic: &Nic, named: &[ResourceId], default: ResourceId) -> Result<VmPort> {
    if let Some(id) = &nic.port {
        let (resource, port) = super::own::<Port>(os, os.project, "Port", id).map_err(invalid)?;
        let is_other_network = nic.uuid.as_ref().is_some_and(|id| id.parse().ok() != Some(port.network));
        if is_other_network || nic.fixed_ip.is_some() {
            return Err(Fault::bad_request("A port has its own network and addresses."));
        }
        return Ok(VmPort { port: Some(resource.id.to_string()), ..VmPort::default() });
    }

    let network = nic.uuid.as_deref().map(|id| super::own::<Network>(os, os.project, "Network", id));
    let network = network.transpose().map_err(invalid)?.map(|(network, _)| network.id);
    let needs_default = named.is_empty() && interfaces::has_port_security(os, network);
    let groups = if needs_default { vec![default] } else { named.to_vec() };
    Ok(VmPort {
        network: network.map(|id| id.to_string()),
        addresses: nic.fixed_ip.iter().map(ToString::to_string).collect(),
        security_groups: Some(groups.iter().map(ToString::to_string).collect()),
        ..VmPort::default()
    })
}

impl Plan {
    fn is_for_one_server(&self) -> bool {
        let is_fixed = |port: &VmPort| port.port.is_some() || !port.addresses.is_empty();
        self.disks.has_existing_volume() || self.template.ports.iter().any(is_fixed)
    }

    async fn create(&self, os: &mut Os, number: u32, created: &mut Vec<Subject>) -> Result<()> {
        let (boot_volume, volumes) = self.disks.provide(os, created).await?;
        let id = if number == 1 { self.first } else { VmId(Uuid::now_v7()) };
        let mut body = VmCreate { id: Some(id.to_string()), boot_volume, volumes, ..self.template.clone() };
        hardware::from_properties(&os.state, &mut body);

        for port in body.ports.iter_mut().filter(|port| port.port.is_none()) {
            port.id = Some(Uuid::now_v7().to_string());
        }

        let request = |_: &Os, name: String| {
            Ok(V1::post("/v1/vms", &VmCreate { name, ..body.clone() }).annotations(self.annotations.clone()))
        };
        let name = if self.max == 1 { self.name.clone() } else { format!("{}-{number}", self.name) };
        os.publishing().create(NameScope::Vms(os.project), &name, request).await?;
        created.push(Subject::Vm(id));
        os.catch_up(0).await
    }

    /// Creates between `min` and `max` servers, as the quota allows, or none at all. `created` has the
    /// objects of earlier attempts.
    pub(crate) async fn execute(&self, os: &mut Os, mut created: Vec<Subject>) -> Result<()> {
        roll_back(os, unattached(&created)).await;
        let outcome = self.create_rest(os, &mut created).await;
        let unwanted = if outcome.is_ok() { unattached(&created) } else { &created };
        roll_back(os, unwanted).await;
        outcome
    }

    async fn create_rest(&self, os: &mut Os, created: &mut Vec<Subject>) -> Result<()> {
        let done = vms(created);
        // Fail if a server is gone or being deleted: an earlier attempt may have been rolling back.
        if done.iter().any(|id| os.state.compute.vms.get(id).is_none_or(|vm| vm.is_deleting())) {
            return Err(Fault::conflict("A server of the request was deleted before all were created."));
        }

        for number in (1..=self.max).skip(done.len()) {
            match self.create(os, number, created).await {
                Err(fault) if number > self.min && fault.is(Code::QuotaExceeded) => break,
                outcome => outcome?,
            }
        }

        Ok(())
    }
}

fn vms(created: &[Subject]) -> Vec<VmId> {
    created
        .iter()
        .filter_map(|subject| if let Subject::Vm(id) = subject { Some(*id) } else { None })
        .collect()
}

/// Returns the volumes that were created after the last server, and so belong to no server yet.
fn unattached(created: &[Subject]) -> &[Subject] {
    created.rsplit(|subject| matches!(subject, Subject::Vm(_))).next().unwrap_or_default()
}

/// Deletes what was created. Anything that cannot be deleted stays visible to its owner.
async fn roll_back(os: &mut Os, created: &[Subject]) {
    let vms = vms(created);
    for vm in &vms {
        let _ = os.run(V1::delete(format!("/v1/vms/{vm}?purge=true"))).await;
    }

    let has_volumes = created.len() > vms.len();
    if has_volumes {
        let _ = os
            .wait_at_most(DELETED_WITHIN, |state| !vms.iter().any(|vm| state.compute.vms.contains_key(vm)))
            .await;
    }

    for subject in created {
        if let Subject::Resource(volume) = subject {
            let _ = os.run(V1::delete(format!("/v1/volumes/{}?purge=true", volume.id))).await;
        }
    }
}

pub(super) async fn create(
    mut os: Os,
    Extension(RequestId(request)): Extension<RequestId>,
    mut body: Envelope,
) -> Reply {
    os.may(Action::VmManage, Scope::Project(os.project))?;
    let hints = body.0.remove("os:scheduler_hints").or_else(|| body.0.remove("OS-SCH-HNT:scheduler_hints"));
    let hints: Hints =
        hints.map(|hints| input::typed("os:scheduler_hints", hints)).transpose()?.unwrap_or_default();
    let mut fields: Value = body.open("server")?;
    let described = Described::take(&mut fields, &Described::FIELDS)?;
    let name = described.name.clone().ok_or_else(|| Fault::bad_request("The server needs a name."))?;

    let server: NewServer = input::typed("server", fields)?;
    let wants_reservation = server.return_reservation_id == Some(true);
    let mut plan = server.plan(&mut os, name.clone(), &described, hints).await?;
    if plan.max > 1 && plan.is_for_one_server() {
        return Err(Fault::bad_request("Several servers cannot share a port, a fixed IP or a volume."));
    }

    let reservation = format!("r-{:08x}", rand::random::<u32>());
    plan.annotations = plan
        .annotations
        .attribute(RESERVATION, wants_reservation.then(|| reservation.clone()))
        .attribute(CREATE_REQUEST, Some(request));

    let id = plan.first.to_string();
    let project = Subject::Project(os.project);
    if plan.max > 1 || plan.disks.has_new_volume() {
        Steps::Servers(plan).start(&mut os, project, &name).await?;
    } else {
        plan.execute(&mut os, Vec::new()).await?;
    }

    if wants_reservation {
        return accepted(&json!({ "reservation_id": reservation }));
    }

    let vm = os.vm(&id)?;
    let mut response = accepted(&json!({ "server": {
        "id": id,
        "links": links(&os, "servers", &id),
        "OS-DCF:diskConfig": view::disk_config(vm),
        "security_groups": view::group_names(&os.state, &view::ports(&os.state, vm)),
    } }))?;

    if let Ok(location) = HeaderValue::try_from(os.url(&format!("/compute/v2.1/servers/{id}"))) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

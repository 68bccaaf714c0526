//! Code shared by listeners, pools, members and health monitors: ids, text fields, and load balancer updates.

use scp_api_core::{
    authorize::{Action, Scope},
    call::derived,
};
use scp_client::problem::shown;
use scp_model::{
    Command, ResourceId, Subject, VmId,
    command::ChangeResource,
    resource::{Resource, Spec, annotation::AnnotationChange},
    site::{Front, LoadBalancer},
    vm::VmPhase,
};
use scp_server::routes::resource::Made;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

pub(super) use crate::merged;
use crate::{Envelope, Fault, Os, Query, Reply, Result, hex, input, time};

/// Attribute that records the protocol that a listener or pool was created with. Every protocol is relayed as plain TCP.
pub(super) const PROTOCOL: &str = "protocol";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Listener,
    Pool,
    Monitor,
    Member(VmId),
}

impl Part {
    fn noun(self) -> &'static str {
        match self {
            Self::Listener => "Listener",
            Self::Pool => "Pool",
            Self::Monitor => "Health monitor",
            Self::Member(_) => "Member",
        }
    }

    /// The name of the attribute that stores `field` for this part.
    pub(super) fn key(self, field: &str) -> String {
        match self {
            Self::Listener => format!("listener:{field}"),
            Self::Pool => format!("pool:{field}"),
            Self::Monitor => format!("monitor:{field}"),
            Self::Member(vm) => format!("member:{vm}:{field}"),
        }
    }

    /// Builds the annotation change that sets this part's text fields, such as its name, skipping those that are `None`.
    pub(super) fn texts(self, texts: &[(&str, &Option<String>)]) -> Result<AnnotationChange> {
        let mut change = AnnotationChange::default();
        for &(field, text) in texts {
            if let Some(text) = text {
                input::check_length(field, text)?;
            }
            change = change.attribute(&self.key(field), text.clone());
        }
        Ok(change)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Balancer<'a> {
    pub(super) os: &'a Os,
    pub(super) resource: &'a Resource,
    pub(super) spec: &'a LoadBalancer,
}

pub(super) fn all(os: &Os) -> impl Iterator<Item = Balancer<'_>> {
    os.resources().map(move |(resource, spec)| Balancer { os, resource, spec })
}

/// Finds the load balancer that owns the part (such as a listener or pool) with this id.
pub(super) fn find<'a>(os: &'a Os, part: Part, id: &str) -> Result<Balancer<'a>> {
    all(os)
        .find(|balancer| balancer.has(part) && balancer.id_of(part) == id)
        .ok_or_else(|| Fault::not_found(part.noun(), id))
}

impl<'a> Balancer<'a> {
    /// The platform's load balancers that together form one Octavia load balancer, oldest first.
    pub(super) fn group(self) -> Vec<Self> {
        let Some(port) = self.spec.vip_port() else { return vec![self] };
        let all = super::at_port(&self.os.state, port).into_iter();
        all.map(|(resource, spec)| Self { resource, spec, ..self }).collect()
    }

    /// The id of Octavia's load balancer.
    pub(super) fn group_id(self) -> ResourceId {
        self.group().first().map_or(self.resource.id, |first| first.resource.id)
    }

    pub(super) fn is_first(self) -> bool {
        self.group_id() == self.resource.id
    }

    pub(super) fn may_change(self) -> Result<()> {
        Ok(self.os.may(Action::ResourceManage, self.resource.project.map_or(Scope::City, Scope::Project))?)
    }

    pub(super) fn id_of(self, part: Part) -> String {
        derived(self.resource.id.0, &[part.key("").as_bytes()]).to_string()
    }

    pub(super) fn attribute(self, part: Part, field: &str) -> Option<&'a str> {
        self.os.state.annotations(Subject::Resource(self.resource.key())).attribute(&part.key(field))
    }

    pub(super) fn port(self) -> Option<u16> {
        match &self.spec.front {
            Front::Http(_) => Some(self.os.state.app_settings().https_port),
            Front::Tcp(port) => *port,
            Front::Private(front) => front.port,
            Front::Closed => None,
        }
    }

    pub(super) fn members(self) -> Vec<&'a scp_model::vm::Vm> {
        self.os.state.balanced_vms(self.resource, self.spec)
    }

    pub(super) fn has(self, part: Part) -> bool {
        let spec = self.spec;
        match part {
            Part::Listener => self.port().is_some(),
            Part::Pool => {
                self.attribute(part, PROTOCOL).is_some()
                    || !spec.members.is_empty()
                    || !spec.selector.is_empty()
            }
            Part::Monitor => spec.monitor.is_some() || spec.health_path.is_some(),
            Part::Member(vm) => self.members().iter().any(|member| member.id == vm),
        }
    }

    pub(super) fn must_lack(self, part: Part) -> Result<()> {
        let owner = match part {
            Part::Listener => "A load balancer without a vip_port_id",
            Part::Pool => "A listener",
            Part::Monitor | Part::Member(_) => "A pool",
        };

        let id = self.id_of(part);
        let noun = part.noun().to_lowercase();
        let why = format!("{owner} has only one {noun}, and this one has {id} already.");
        if self.has(part) { Err(Fault::conflict(why)) } else { Ok(()) }
    }

    pub(super) fn references(self, part: Part) -> Vec<Value> {
        if self.has(part) { vec![json!({ "id": self.id_of(part) })] } else { Vec::new() }
    }

    /// Returns the operating status, derived from the phases of the member VMs. Health check results are
    /// ignored here, and appear only in the status of an individual member.
    pub(super) fn operating_status(self) -> &'static str {
        if !self.has(Part::Listener) {
            return "OFFLINE";
        }

        let members = self.members();
        match members.iter().filter(|vm| vm.status.phase == VmPhase::Running).count() {
            running if running == members.len() => "ONLINE",
            0 => "ERROR",
            _ => "DEGRADED",
        }
    }

    /// Builds a part's view from the common, `own` and `fixed` fields, with the load balancer's timestamps.
    pub(super) fn view(self, part: Part, own: Value, fixed: Value) -> Value {
        let Self { os, resource, .. } = self;
        let common = json!({
            "id": self.id_of(part),
            "name": self.attribute(part, "name").unwrap_or_default(),
            "project_id": resource.project.map(|project| hex(project.0)),
            "provisioning_status": "ACTIVE",
            "operating_status": self.operating_status(),
            "created_at": time::seconds(resource.created_at),
            "updated_at": time::seconds(os.updated_at(Subject::Resource(resource.key()), resource.created_at)),
        });
        merged(merged(common, own), fixed)
    }
}

/// Parses a body after removing the `fixed` fields, each of which must have its fixed value or be null.
pub(super) fn open<T: DeserializeOwned>(body: Envelope, key: &str, fixed: &Value) -> Result<T> {
    let mut fields: Map<String, Value> = body.open(key)?;
    for (field, only) in fixed.as_object().into_iter().flatten() {
        if let Some(other) = fields.remove(field).filter(|value| !value.is_null() && value != only) {
            return Err(Fault::unsupported(&format!("The value {} of {field}", shown(&other.to_string()))));
        }
    }
    input::typed(key, fields.into())
}

pub(super) fn reply_with_list(
    os: &Os,
    key: &str,
    mut query: Query,
    mut views: Vec<Value>,
    own: &[&str],
) -> Reply {
    if let Some(id) = query.take("loadbalancer_id").or_else(|| query.take("load_balancer_id")) {
        views.retain(|view| view["loadbalancers"][0]["id"] == id);
    }
    let common =
        ["id", "name", "project_id", "provisioning_status", "operating_status", "admin_state_up", "tags"];
    os.list(key, query, views, &[&common[..], own].concat())
}

/// Changes a load balancer's spec, and removes the stored attributes of any listener, pool, member or monitor
/// that the change deletes.
pub(super) async fn edit(
    os: &mut Os,
    id: ResourceId,
    edit: impl Fn(Balancer<'_>, &mut LoadBalancer) -> Result<AnnotationChange>,
) -> Result<()> {
    os.commit_change(|os| {
        let before = super::find(os, &id.to_string())?;
        before.may_change()?;

        let mut spec = before.spec.clone();
        spec.members.retain(|vm| os.state.compute.vms.contains_key(vm));

        let mut annotations = edit(before, &mut spec)?;
        if spec.front != before.spec.front {
            spec.may_be_made(os)?;
        }

        let after = Balancer { spec: &spec, ..before };
        let members = before.spec.members.iter().copied().map(Part::Member);
        let gone = members.chain([Part::Listener, Part::Monitor]).filter(|part| !after.has(*part));
        annotations.attributes.extend(gone.flat_map(removal));

        let change = ChangeResource { id, basis: before.resource.generation, spec: Spec::LoadBalancer(spec) };
        Ok((Command::ChangeResource(Box::new(change)), annotations))
    })
    .await
}

pub(super) fn removal(part: Part) -> [(String, Option<String>); 3] {
    ["name", "description", PROTOCOL].map(|field| (part.key(field), None))
}

//! Resources: lookup, and validation of new or changed ones ([`complete`]).

mod addresses;
mod alert;
mod app;
mod app_service;
mod app_settings;
mod backup;
mod bridged;
mod database;
mod external;
mod forward;
pub mod index;
mod inside;
mod iscsi;
mod network;
pub mod perimeter;
pub mod policy;
mod port;
pub mod published;
pub(crate) mod restored;
pub mod rules;
mod site;
mod subnet;
pub mod trace;
mod treaty;
mod uplinks;
mod vip;
mod volume;

pub(crate) use app::template_fits;
pub(crate) use volume::{is_idle, is_stopped};

pub(crate) use self::{external::external_with_room, port::PORTS_OF_VM_MAX};

use std::{collections::BTreeSet, ops::Bound, str::FromStr};

use scp_model::{
    Kind, Name, ProjectId, Rejection, ResourceId, ResourceKey, Resources, Subject, VmId,
    rejection::QuotaResource,
    resource::{Of, Resource, Spec},
    texts,
};

use crate::{NameScope, State, Usage};

/// A request to create or change a resource.
pub(crate) struct Draft<'a> {
    pub(crate) id: ResourceId,
    pub(crate) project: Option<ProjectId>,
    pub(crate) name: &'a Name,
    /// The current spec; `None` if the resource is new.
    pub(crate) before: Option<&'a Spec>,
}

impl<'a> Draft<'a> {
    /// The resource's own spec before the change.
    fn own<T: Of>(&self) -> Option<&'a T> {
        self.before.and_then(T::of)
    }
}

/// Validates the requested spec, and assigns the values that it leaves open. Values that were assigned
/// earlier are retained.
pub(crate) fn complete(state: &State, draft: &Draft<'_>, spec: Spec) -> Result<Spec, Rejection> {
    for used in spec.uses() {
        let known = state.resources.get(&used);
        let is_usable =
            known.is_some_and(|resource| resource.project.is_none() || resource.project == draft.project);
        // A user of an export's copy would prevent its deletion.
        if !is_usable || state.is_export_copy(Subject::Resource(used)) {
            return Err(Rejection::NotFound { subject: Subject::Resource(used) });
        }
    }

    // No quota limits an export's copy, so it must not grow.
    let subject = Subject::Resource(ResourceKey { kind: spec.kind(), id: draft.id });
    if let Spec::Database(asked) = &spec
        && let Some(Spec::Database(before)) = draft.before
        && (asked.resources != before.resources || asked.members != before.members)
        && state.is_export_copy(subject)
    {
        return Err(Rejection::InUse { subject, by: crate::titles::titled("operation", &draft.id).into() });
    }

    bridged::check_user(state, &spec)?;
    match spec {
        Spec::ExternalNetwork(asked) => external::network(state, draft, asked).map(Spec::ExternalNetwork),
        Spec::FloatingIp(asked) => external::floating_ip(state, draft, asked).map(Spec::FloatingIp),
        Spec::Network(asked) => network::network(state, draft, asked).map(Spec::Network),
        Spec::Subnet(asked) => subnet::subnet(state, draft, asked).map(Spec::Subnet),
        Spec::Router(asked) => network::validate_router(state, draft, asked).map(Spec::Router),
        Spec::SecurityGroup(asked) => rules::security_group(asked).map(Spec::SecurityGroup),
        Spec::Port(asked) => port::port(state, draft, asked).map(Spec::Port),
        Spec::Volume(asked) => volume::volume(state, draft, asked).map(Spec::Volume),
        Spec::Database(asked) => database::database(state, draft, asked).map(Spec::Database),
        Spec::Treaty(asked) => treaty::treaty(state, draft, asked).map(Spec::Treaty),
        Spec::Alert(asked) => alert::alert(draft, asked).map(Spec::Alert),
        Spec::BackupSchedule(asked) => backup::schedule(state, draft, asked).map(Spec::BackupSchedule),
        Spec::App(asked) => app::app(state, draft, asked).map(Spec::App),
        Spec::LoadBalancer(asked) => site::load_balancer(state, draft, asked).map(Spec::LoadBalancer),
        Spec::Certificate(asked) => site::certificate(state, draft, asked).map(Spec::Certificate),
        Spec::AppSettings(asked) => app_settings::settings(state, draft, asked).map(Spec::AppSettings),
        Spec::ServerGroup(asked) if draft.before.is_none_or(|before| *before == Spec::ServerGroup(asked)) => {
            Ok(Spec::ServerGroup(asked))
        }
        Spec::ServerGroup(_) => Err(invalid("policy", "cannot change: create another group")),
        Spec::IscsiExport(asked) => iscsi::export(state, draft, asked).map(Spec::IscsiExport),
    }
}

/// Why a resource cannot be deleted, other than being used by another resource.
pub(crate) fn held_by(state: &State, resource: &Resource) -> Option<String> {
    match &resource.spec {
        Spec::Subnet(subnet) => subnet::user_of(state, subnet),
        Spec::Port(_) if state.derived.instance_ports.contains_key(&resource.id) => {
            Some("an instance of an application".into())
        }
        Spec::AppSettings(_) => Some("the router".into()),
        Spec::Port(_) => {
            let floating = state.derived.resources.floating_of.get(&resource.id);
            let whole = floating.and_then(|id| {
                state
                    .resources
                    .get(&ResourceKey { kind: Kind::FloatingIp, id: *id })
                    .map(|resource| &**resource)
            });
            let forwarding = || state.forwarded_by(resource.id).map(|(floating, _)| floating).next();
            whole.or_else(forwarding).map(|floating| texts::named_floating_ip(&floating.name).into())
        }
        Spec::Router(router) => {
            let floating = forward::parted(state, &router.networks, &BTreeSet::new())?;
            Some(format!("floating ip {}, which forwards ports to several networks behind it", floating.name))
        }
        Spec::Database(_) => app::live_user_of(state, resource.key()),
        Spec::Volume(volume) if volume.share.is_some() => app::live_user_of(state, resource.key()),
        Spec::Volume(volume) => {
            let vm = state.compute.vms.get(&volume.vm?)?;
            Some(texts::named_vm(&vm.spec.name).into())
        }
        _ => None,
    }
}

/// Checks that the project's quota allows the additional resources.
pub fn quota_suffices(state: &State, project: Option<ProjectId>, asked: Resources) -> Result<(), Rejection> {
    let Some(project) = project.and_then(|project| state.tenancy.projects.get(&project)) else {
        return Ok(());
    };

    let limit = &project.quota;
    let used = state.charged_usage(project.id).resources;
    let rows = [
        (QuotaResource::Vcpus, limit.vcpus, used.vcpus, asked.vcpus),
        (QuotaResource::MemoryMib, limit.memory_mib, used.memory_mib, asked.memory_mib),
        (QuotaResource::DiskMib, limit.disk_mib, used.disk_mib, asked.disk_mib),
    ];

    for (resource, limit, used, asked) in rows {
        // Ignore resources that do not grow: their quota may be below the current usage.
        if asked > 0 && used.saturating_add(asked) > limit {
            return Err(Rejection::QuotaExceeded { resource, limit, used, asked });
        }
    }

    Ok(())
}

fn invalid(field: &str, why: impl Into<String>) -> Rejection {
    Rejection::Invalid { field: field.into(), why: why.into() }
}

impl State {
    /// The spec of a resource whose kind is known.
    pub fn spec_of<T: Of>(&self, id: ResourceId) -> Option<&T> {
        T::of(&self.resources.get(&ResourceKey { kind: T::KIND, id })?.spec)
    }

    /// All resources of a kind that are in use, in the order of their ids.
    pub fn resources_of(&self, kind: Kind) -> impl Iterator<Item = &Resource> {
        self.resources_and_trash_of(kind).filter(|resource| !resource.is_trashed())
    }

    /// All resources of a kind, including those in the trash.
    pub fn resources_and_trash_of(&self, kind: Kind) -> impl Iterator<Item = &Resource> {
        let key = |id: u128| ResourceKey { kind, id: ResourceId::from_u128(id) };
        self.resources.range(key(0)..=key(u128::MAX)).map(|(_, resource)| &**resource)
    }

    /// All resources of a kind that are in use, each with its typed spec.
    pub fn each<T: Of>(&self) -> impl Iterator<Item = (&Resource, &T)> {
        self.resources_of(T::KIND).filter_map(|resource| Some((resource, T::of(&resource.spec)?)))
    }

    /// The resources that use `used`.
    pub fn users_of(&self, used: ResourceKey) -> impl Iterator<Item = &Resource> {
        let least = ResourceKey { kind: Kind::ALL[0], id: ResourceId::from_u128(0) };
        let from = (Bound::Included((used, least)), Bound::Unbounded);
        let users = self.derived.resources.users.range(from).take_while(move |(of, _)| *of == used);
        users.filter_map(|(_, by)| self.resources.get(by).map(|resource| &**resource))
    }

    /// Finds a resource of one owner by name or id.
    pub fn find_resource(&self, kind: Kind, owner: Option<ProjectId>, name_or_id: &str) -> Option<&Resource> {
        let get = |id| self.resources.get(&ResourceKey { kind, id }).map(|resource| &**resource);
        let by_id = ResourceId::from_str(name_or_id).ok().and_then(get);
        by_id.filter(|resource| resource.project == owner && !resource.is_trashed()).or_else(|| {
            let name = Name::new(name_or_id).ok()?;
            match self.derived.names.get(&(NameScope::Resources(kind, owner), name))? {
                Subject::Resource(key) => get(key.id),
                _ => None,
            }
        })
    }

    /// The ports that a VM is connected to, each with its spec.
    pub fn ports_of(&self, vm: VmId) -> impl Iterator<Item = (&Resource, &scp_model::network::spec::Port)> {
        let id = ResourceId::from_u128;
        let ports = self.derived.resources.ports_of.range((vm, id(0))..=(vm, id(u128::MAX)));
        ports.filter_map(|(_, id)| {
            let port = self.resources.get(&ResourceKey { kind: Kind::Port, id: *id })?;
            Some((&**port, Of::of(&port.spec)?))
        })
    }

    /// How many resources of a kind a project may have.
    pub fn quota_of(&self, project: ProjectId, kind: Kind) -> u64 {
        let default = match kind {
            // Below level 4, keep the default database quota of release 0.3.
            Kind::Database if self.level < scp_model::Level::FOURTH => 20,
            _ => kind.about().quota,
        };
        self.tenancy.resource_quotas.get(&(project, kind)).copied().unwrap_or(default)
    }

    /// A project's quota usage, excluding the temporary objects of its test restores and exports.
    pub(crate) fn charged_usage(&self, project: ProjectId) -> Usage {
        let mut usage = self.usage_of(project);
        for subject in self.temporary_objects(project) {
            let takes = match subject {
                Subject::Vm(id) => {
                    usage.vms = usage.vms.saturating_sub(1);
                    self.compute.vms.get(&id).map(|vm| self.counts(vm))
                }
                Subject::Resource(key) => {
                    self.resources.get(&key).filter(|resource| !resource.is_trashed()).map(|resource| {
                        self.without_shared_vcpus(
                            index::takes_of(&resource.spec),
                            index::members_of(&resource.spec),
                        )
                    })
                }
                Subject::Image(id) if self.level >= scp_model::Level::FIFTH => {
                    let disk_mib = self.compute.images.get(&id).map_or(0, |image| self.counted_mib(image));
                    Some(Resources { disk_mib, ..Resources::default() })
                }
                _ => None,
            };
            usage.resources = usage.resources.minus(takes.unwrap_or_default());
        }
        usage
    }

    /// How many resources of a kind a project has.
    pub fn count_of(&self, project: ProjectId, kind: Kind) -> u64 {
        self.derived.resources.counts.get(&(project, kind)).copied().unwrap_or(0)
    }
}

/// Runs a check of capacity, and blames the trash if the check would pass without it.
fn beside_trash(state: &State, check: impl Fn(&State) -> Result<(), Rejection>) -> Result<(), Rejection> {
    check(state).map_err(|rejection| {
        let is_trash_at_fault =
            state.level >= scp_model::Level::FIFTH && check(&state.with_trash_space()).is_ok();
        if is_trash_at_fault { scp_model::message::trash_holds_space().limit_reached() } else { rejection }
    })
}

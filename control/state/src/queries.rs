//! Read-only queries: lookup by name or id, visibility, membership, free capacity, and what fits where.
//!
//! `find_*` take a name or an id: a name that looks like an id is tried as an id first.

use std::{collections::BTreeSet, ops::RangeInclusive, str::FromStr};

use scp_model::{
    DepartmentId, Event, FlavorId, ImageId, KeypairId, Kind, Level, Name, NodeId, ProjectId, PublicKey,
    ResourceId, ResourceKey, Subject, Timestamp, Unit, UserId, VmId,
    image::{Image, Membership, Visibility},
    message::Codes,
    node::Node,
    resource::Resource,
    tenancy::{ApiToken, CityRole, Department, Keypair, Project, ProjectRole, User},
    unit::explain::Obstacle,
    vm::{Vm, flavor::Flavor},
};
use sha2::{Digest as _, Sha256};

use crate::{
    NameScope, State, Usage,
    feasibility::{self, Room},
    limits::{API_TOKEN_USE_EVERY_MS, CAUSE_CODES_BYTES_MAX},
};

/// The id derived from a node's key: the first eight bytes, big endian, of its SHA-256.
pub fn node_id_of(key: &PublicKey) -> NodeId {
    let hash = Sha256::digest(key.0);
    NodeId(u64::from_be_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes")))
}

/// The event ring has dropped events that the watcher has not seen. The watcher has to reread the state and
/// continue from there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("events before {oldest} are no longer kept")]
pub struct EventsGap {
    /// The oldest event still kept, or the next one when there is none.
    pub oldest: u64,
}

/// Why a node cannot be removed yet without losing data or workloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// Number of VMs placed on the node.
    Vms(u64),
    /// Number of volume replicas on the node.
    Replicas(u64),
    /// Number of database members on the node.
    Members(u64),
    /// Number of application instances on the node.
    Instances(u64),
    /// Number of evicted VMs, volumes and databases that the node has yet to remove.
    Evictions(u64),
    /// The node has the only replica of this image.
    OnlyCopy(ImageId),
}

impl State {
    /// [Reports](Codes::report) the codes of the sentences that nodes have sent about their workloads and
    /// about backup targets, and of the failures of applications. An event has its own codes.
    pub fn report_codes(&self) {
        self.nodes.values().for_each(|node| node.codes.report());
        self.apps.codes.values().for_each(Codes::report);

        let reaches = self.backups.targets.values().flat_map(|target| target.reach.values());
        reaches.filter_map(|reach| reach.fault.as_ref()).for_each(|fault| fault.codes.report());
    }

    /// The codes of a cause, selected from `known`. There are none below level 5, whose formats have no place for them.
    pub fn storable_codes(&self, cause: Option<&str>, known: &Codes) -> Codes {
        if self.level < Level::FIFTH {
            return Codes::default();
        }
        known.of(cause).within(CAUSE_CODES_BYTES_MAX)
    }

    /// A copy of the state with its time advanced to `now`. The state's own time advances only with commands.
    pub fn at(&self, now: Timestamp) -> Self {
        Self { time: self.time.max(now), ..self.clone() }
    }
}

/// Queries about nodes.
impl State {
    /// Why the node cannot be removed yet: it has data or workloads, or has yet to remove some. `None` if it
    /// can.
    pub fn hold(&self, node: NodeId) -> Option<Hold> {
        let mut vms = 0;
        let mut replicas = 0;
        let mut members = 0;
        let mut instances = 0;
        for unit in self.units_on(node) {
            match unit {
                Unit::Vm(_) => vms += 1,
                Unit::Replica(_) => replicas += 1,
                Unit::Member(_) => members += 1,
                Unit::Instance(_) => instances += 1,
                // A head stores no data, and follows its VM or a replica.
                Unit::Head(_) => {}
            }
        }

        if vms > 0 {
            return Some(Hold::Vms(vms));
        }
        if replicas > 0 {
            return Some(Hold::Replicas(replicas));
        }

        if members > 0 {
            return Some(Hold::Members(members));
        }
        if instances > 0 {
            return Some(Hold::Instances(instances));
        }

        let evicted = self.evictions_on(node).count() as u64;
        if evicted > 0 {
            return Some(Hold::Evictions(evicted));
        }

        let only_here = |image: &&Image| image.holders().eq([node]);
        self.compute.images.values().find(only_here).map(|image| Hold::OnlyCopy(image.id))
    }

    /// Each volume and database, with the nodes that have its latest contents on a disk that works.
    pub fn current_copies(&self) -> impl Iterator<Item = (&Resource, BTreeSet<NodeId>)> {
        let volumes = self.resources_of(Kind::Volume).filter_map(|volume| {
            let status = self.storage.volumes.get(&volume.id).filter(|status| status.fill.is_none())?;
            let down = status.in_sync().filter(|node| self.nodes.get(node).is_some_and(|node| !node.is_up()));
            Some((volume, self.openable(status).chain(down).collect()))
        });

        let databases = self.resources_of(Kind::Database).filter_map(|database| {
            let status = self.storage.databases.get(&database.id)?;
            Some((database, status.confirmed().chain(status.primary.or(status.former)).collect()))
        });
        volumes.chain(databases)
    }

    pub fn find_node(&self, name_or_id: &str) -> Option<&Node> {
        let by_id = NodeId::from_str(name_or_id).ok().and_then(|id| self.nodes.get(&id));
        by_id.or_else(|| {
            let Subject::Node(id) = self.named(NameScope::Nodes, name_or_id)? else { return None };
            self.nodes.get(&id)
        })
    }

    /// Whether the key belongs to a node of the city. A removed node's does not.
    pub fn is_member(&self, key: &PublicKey) -> bool {
        self.nodes.get(&node_id_of(key)).is_some_and(|node| node.public_key == *key)
    }

    pub fn nodes_up(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.is_up())
    }

    /// Placed members of an anti-affinity group, by node.
    pub fn group(&self, project: ProjectId, group: &Name) -> impl Iterator<Item = (NodeId, &Vm)> {
        self.group_within(project, group, NodeId(0)..=NodeId(u64::MAX))
    }

    /// Members of an anti-affinity group on one node.
    pub fn group_on(&self, project: ProjectId, group: &Name, node: NodeId) -> impl Iterator<Item = &Vm> {
        self.group_within(project, group, node..=node).map(|(_, vm)| vm)
    }

    fn group_within(
        &self,
        project: ProjectId,
        group: &Name,
        nodes: RangeInclusive<NodeId>,
    ) -> impl Iterator<Item = (NodeId, &Vm)> {
        let first = (project, group.clone(), *nodes.start(), VmId::from_u128(0));
        let last = (project, group.clone(), *nodes.end(), VmId::from_u128(u128::MAX));
        let members = self.derived.groups.range(first..=last);
        members.filter_map(|(_, _, node, vm)| Some((*node, self.compute.vms.get(vm)?)))
    }

    /// VMs that need a placement, those that have waited longest first.
    pub fn pending_vms(&self) -> impl Iterator<Item = &Vm> {
        self.derived.pending.iter().filter_map(|(_, vm)| self.compute.vms.get(vm))
    }

    /// Nodes on which a VM uses the image although there is no replica, not even an assigned one.
    pub fn copies_missing(&self, image: ImageId) -> impl Iterator<Item = NodeId> {
        self.derived
            .copies_missing
            .range((image, NodeId(0))..=(image, NodeId(u64::MAX)))
            .map(|(_, node)| *node)
    }

    /// Nodes that hold the complete image while no VM there uses it.
    pub fn copies_idle(&self, image: ImageId) -> impl Iterator<Item = NodeId> {
        self.derived.copies_idle.range((image, NodeId(0))..=(image, NodeId(u64::MAX))).map(|(_, node)| *node)
    }
}

/// Queries about departments, projects and users.
impl State {
    pub fn find_department(&self, name_or_id: &str) -> Option<&Department> {
        let by_id = DepartmentId::from_str(name_or_id).ok().and_then(|id| self.tenancy.departments.get(&id));
        by_id.or_else(|| {
            let Subject::Department(id) = self.named(NameScope::Departments, name_or_id)? else {
                return None;
            };
            self.tenancy.departments.get(&id)
        })
    }

    /// Finds a department's project by name or id.
    pub fn find_project(&self, department: DepartmentId, name_or_id: &str) -> Option<&Project> {
        let by_id = ProjectId::from_str(name_or_id).ok().and_then(|id| self.tenancy.projects.get(&id));
        let by_id = by_id.filter(|project| project.department == department);
        by_id.or_else(|| {
            let Subject::Project(id) = self.named(NameScope::Projects(department), name_or_id)? else {
                return None;
            };
            self.tenancy.projects.get(&id)
        })
    }

    pub fn find_user(&self, name_or_id: &str) -> Option<&User> {
        let by_id = UserId::from_str(name_or_id).ok().and_then(|id| self.tenancy.users.get(&id));
        by_id.or_else(|| {
            let Subject::User(id) = self.named(NameScope::Users, name_or_id)? else { return None };
            self.tenancy.users.get(&id)
        })
    }

    pub fn find_keypair(&self, project: ProjectId, name_or_id: &str) -> Option<&Keypair> {
        let by_id = KeypairId::from_str(name_or_id).ok().and_then(|id| self.tenancy.keypairs.get(&id));
        let by_id = by_id.filter(|keypair| keypair.project == project);
        by_id.or_else(|| {
            let Subject::Keypair(id) = self.named(NameScope::Keypairs(project), name_or_id)? else {
                return None;
            };
            self.tenancy.keypairs.get(&id)
        })
    }

    pub fn usage_of(&self, project: ProjectId) -> Usage {
        let usage = self.derived.usage.get(&project).copied().unwrap_or_default();
        let others = self.derived.resources.takes.get(&project).copied().unwrap_or_default();
        let members = self.derived.resources.members.get(&project).copied().unwrap_or(0);
        let files = scp_model::Resources { disk_mib: self.stored_mib(project), ..Default::default() };
        let resources = usage.resources.plus(self.without_shared_vcpus(others, members)).plus(files);
        Usage { resources, ..usage }
    }

    /// Enabled users with the admin role.
    pub fn admins(&self) -> impl Iterator<Item = &User> {
        self.tenancy.users.values().filter(|user| user.enabled && user.city_roles.contains(&CityRole::Admin))
    }

    /// A user's granted role in a project; `None` for a disabled user.
    pub fn role_in(&self, user: UserId, project: ProjectId) -> Option<ProjectRole> {
        self.tenancy.users.get(&user).filter(|user| user.enabled)?.grants.get(&project).copied()
    }
}

/// Queries about API tokens.
impl State {
    pub fn api_tokens_of(&self, user: UserId) -> impl Iterator<Item = &ApiToken> {
        let scope = NameScope::ApiTokens(user);
        // Start the scan at `0`, the smallest possible name: a name begins with a letter or a digit.
        let first = Name::new("0").expect("`0` is a name");
        let names = self.derived.names.range((scope, first)..);
        names.take_while(move |((of, _), _)| *of == scope).filter_map(|(_, subject)| match subject {
            Subject::ApiToken(id) => self.tenancy.api_tokens.get(id),
            _ => None,
        })
    }
}

/// Whether a use of the token at this time has to be recorded.
pub fn use_is_due(token: &ApiToken, now: Timestamp) -> bool {
    token.used_at.is_none_or(|used| used.plus_ms(API_TOKEN_USE_EVERY_MS) <= now)
}

/// Queries about flavors, images and VMs.
impl State {
    pub fn find_flavor(&self, name_or_id: &str) -> Option<&Flavor> {
        let by_id = FlavorId::from_str(name_or_id).ok().and_then(|id| self.compute.flavors.get(&id));
        by_id.or_else(|| {
            let Subject::Flavor(id) = self.named(NameScope::Flavors, name_or_id)? else { return None };
            self.compute.flavors.get(&id)
        })
    }

    /// Whether the project may create VMs and volumes from the image. [`State::usable_image`] gives the reason if not.
    pub fn image_is_visible(&self, image: &Image, project: ProjectId) -> bool {
        image.is_open_to(project)
            && (image.pending.is_none() || image.is_in_replicas())
            && !image.settings.is_deactivated
    }

    /// The volumes that need an image, also those in the trash.
    pub(crate) fn volumes_from(&self, image: ImageId) -> impl Iterator<Item = &Resource> {
        let of = |id: u128| (image, ResourceId::from_u128(id));
        let ids = self.derived.resources.volumes_from.range(of(0)..=of(u128::MAX));
        ids.filter_map(|(_, id)| {
            self.resources.get(&ResourceKey { kind: Kind::Volume, id: *id }).map(|resource| &**resource)
        })
    }

    pub fn is_image_used(&self, image: ImageId) -> bool {
        self.derived.image_users.contains_key(&image)
            || self.volumes_from(image).next().is_some()
            || self.storage.volumes.values().any(|volume| volume.former_image == Some(image))
    }

    /// The project's own images and the city's public ones.
    pub fn visible_images(&self, project: ProjectId) -> impl Iterator<Item = &Image> {
        self.compute.images.values().filter(move |image| self.image_is_visible(image, project))
    }

    /// Finds an image that the project may use, by name or id. The project's own image is preferred to a
    /// public one of the same name; among public images, the oldest wins.
    pub fn find_image(&self, project: ProjectId, name_or_id: &str) -> Option<&Image> {
        let by_id = ImageId::from_str(name_or_id).ok().and_then(|id| self.compute.images.get(&id));
        let by_id = by_id.filter(|image| image.is_open_to(project));
        let own = || {
            let Subject::Image(id) = self.named(NameScope::Images(project), name_or_id)? else { return None };
            self.compute.images.get(&id)
        };

        let public = || {
            // A shared image matches by name only once this project has accepted it. Otherwise another
            // project could get its image into this project's VMs by its name.
            let is_wanted = |image: &Image| {
                image.visibility == Visibility::Public
                    || image.settings.members.get(&project) == Some(&Membership::Accepted)
            };
            let named = self.visible_images(project).filter(|image| image.name.as_str() == name_or_id);
            let named = named.filter(|image| is_wanted(image));
            named.min_by_key(|image| (image.visibility != Visibility::Public, image.created_at, image.id))
        };
        by_id.or_else(own).or_else(public)
    }

    pub fn find_vm(&self, project: ProjectId, name_or_id: &str) -> Option<&Vm> {
        let by_id = VmId::from_str(name_or_id).ok().and_then(|id| self.compute.vms.get(&id));
        let by_id = by_id.filter(|vm| vm.spec.project == project);
        by_id.or_else(|| {
            let Subject::Vm(id) = self.named(NameScope::Vms(project), name_or_id)? else { return None };
            self.compute.vms.get(&id)
        })
    }

    /// The first check that a node fails for a VM; `None` if the VM may be bound there.
    pub fn obstacle(&self, vm: &Vm, node: &Node) -> Option<Obstacle> {
        let room = Room::of(self, node);
        feasibility::obstacle(self, vm, self.needs(vm), node, room, || {
            let group = vm.spec.anti_affinity.as_ref()?;
            self.group_on(vm.spec.project, group, node.id).find(|other| other.id != vm.id)
        })
    }
}

/// Queries about names and events.
impl State {
    /// Looks up the object that has this name in the scope.
    pub fn named(&self, scope: NameScope, name: &str) -> Option<Subject> {
        let name = Name::new(name).ok()?;
        self.derived.names.get(&(scope, name)).copied()
    }

    /// Events from `sequence` on, oldest first.
    pub fn events_from(&self, sequence: u64) -> Result<impl Iterator<Item = &Event>, EventsGap> {
        let oldest = self.next_event - self.events.len() as u64;
        let offset = sequence.checked_sub(oldest).and_then(|offset| usize::try_from(offset).ok());
        let Some(offset) = offset else { return Err(EventsGap { oldest }) };

        // Every watcher calls this on every change, so seek to its position instead of iterating.
        let start = offset.min(self.events.len());
        Ok(self.events.focus().narrow(start..).into_iter())
    }
}

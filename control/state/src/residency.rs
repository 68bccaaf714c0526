//! Data residency: where data may be stored, and which holdings contain it now.
//!
//! ```text
//!  holding ──▶ parts: the owners and classes of its data
//!                 │
//!                 ▼  each owner's rules, current and pending
//!  node ──▶ location: country and legal basis ──▶ allowed, or the clause that forbids it
//! ```
//! A VM also holds the data on its volumes, and anything created from an image needs a local replica of the image. Each of
//! these must therefore be allowed on the node.
//!
//! # Guarantees
//! - No new data is placed where a rule forbids it: [`feasibility`](crate::feasibility) checks here, for plans and for commands.
//! - Data that becomes forbidden later, because an adequacy decision ended or a server moved, is [misplaced](State::misplaced):
//!   the scheduler moves it, and it is reported until then.
//! - From [`Level::RESOURCES`] on, every holding has an entry until its node has confirmed the removal.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Country, ImageId, Kind, Level, Name, NodeId, ProjectId, ResourceId, ResourceKey, Subject, Timestamp,
    Unit, VmId,
    compliance::{
        holding::{Held, Holding, PastHolding},
        residency::{Data, DataClass, DataRules, Forbidden, LegalBasis, Location},
    },
    database::Database,
    image::Visibility,
    node::Node,
    volume::Volume,
};

use crate::{State, limits::PAST_HOLDINGS_MAX};

/// Instances of an application that end on one node within this time of each other share one entry of the
/// history.
const INSTANCES_JOINED_MS: u64 = 2 * 60 * 60 * 1000;

/// How long before an adequacy decision expires the city warns of it, in milliseconds: 90 days.
pub const WARNING_MS: u64 = 90 * 24 * 3600 * 1000;

/// The project and data class of some of a holding's data. A holding can contain data of several projects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    pub project: ProjectId,
    /// The data class; `None` means the project's most sensitive class.
    pub class: Option<DataClass>,
}

/// A holding that is in a place where it may not be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misplaced {
    pub node: NodeId,
    pub holding: Holding,
    pub forbidden: Forbidden,
}

/// Queries about whose data a holding contains.
impl State {
    /// The data class that a subject has declared for itself, if any.
    fn class_of(&self, subject: Subject) -> Option<DataClass> {
        self.residency.data_classes.get(&subject).copied()
    }

    /// The owner and data class of an image. An image that all projects may read has the class `Public`,
    /// unless it declares another class or came from another city with one.
    fn image_part(&self, id: ImageId) -> Option<Part> {
        let image = self.compute.images.get(&id).filter(|image| !image.is_built_root())?;
        let is_public = image.visibility == Visibility::Public;
        let mut class = self.class_of(Subject::Image(id)).or_else(|| is_public.then_some(DataClass::Public));
        if class.is_none() && image.is_archive {
            class = self.class_of_package(id, image.project);
        }
        let class_at_origin = self.compute.origins.get(&id).and_then(|origin| origin.class);

        // `None` already stands for the project's most sensitive class, so the origin cannot raise it.
        let class = if class.is_some() { class.max(class_at_origin) } else { None };
        Some(Part { project: image.project, class })
    }

    /// The data class of a package or a build's result: the most sensitive one of the applications whose releases use it.
    /// `None` unless all of them are in `project` and declare a class.
    fn class_of_package(&self, archive: ImageId, project: ProjectId) -> Option<DataClass> {
        // Fast path: few applications declare a class, and the search below reads every release.
        let uses_archive = |subject: &Subject| {
            let Subject::Resource(ResourceKey { kind: Kind::App, id }) = *subject else { return false };
            self.packages_of(id).any(|package| package == archive)
        };
        if !self.residency.data_classes.keys().any(uses_archive) {
            return None;
        }

        let mut strictest: Option<DataClass> = None;
        for (id, _) in self.releases_using(archive) {
            let app = Subject::Resource(ResourceKey { kind: Kind::App, id });
            if self.project_of(app) != Some(project) {
                return None;
            }
            strictest = strictest.max(Some(self.class_of(app)?));
        }
        strictest
    }

    /// The packages of an application's releases, and the results of their builds.
    fn packages_of(&self, app: ResourceId) -> impl Iterator<Item = ImageId> {
        let releases = self.apps.statuses.get(&app).into_iter().flat_map(|status| status.releases.values());
        releases.flat_map(|release| std::iter::once(release.template.package).chain(release.code))
    }

    /// The owners and classes of a volume's data, whether or not the volume exists yet.
    pub(crate) fn volume_parts(&self, project: ProjectId, id: ResourceId, volume: &Volume) -> Vec<Part> {
        let key = ResourceKey { kind: Kind::Volume, id };
        let own = self.class_of(Subject::Resource(key));
        let deleted_vm = || Some(self.resources.get(&key)?.deleted_vm()?.id);
        let vm = if volume.is_root { volume.vm.or_else(deleted_vm) } else { None };
        let of_vm = vm.and_then(|vm| self.class_of(Subject::Vm(vm)));
        let part = Part { project, class: own.or(of_vm) };
        std::iter::once(part).chain(volume.image.and_then(|image| self.image_part(image))).collect()
    }

    fn parts_of_volume(&self, id: ResourceId) -> Vec<Part> {
        let resource = self.resources.get(&ResourceKey { kind: Kind::Volume, id });
        let Some(project) = resource.and_then(|resource| resource.project) else { return Vec::new() };
        let Some(volume) = self.spec_of::<Volume>(id) else { return Vec::new() };
        self.volume_parts(project, id, volume)
    }

    /// The data class for a copy of a volume: the more sensitive of the volume's own class and its image's.
    /// If `None`, the copy has the most sensitive class of its project.
    pub fn class_of_copy(&self, volume: ResourceId) -> Option<DataClass> {
        let parts = self.parts_of_volume(volume);
        let own = parts.first()?;
        let classes = parts.iter().map(|part| part.class.unwrap_or(self.class_of_project(part.project)));
        let class = own.class.and(classes.max())?;
        let residency = self.residency.projects.get(&own.project).cloned().unwrap_or_default();
        residency.all().all(|rules| rules.classes.contains(&class)).then_some(class)
    }

    /// Gives an image the access rule of a volume, and its data class if both are in the same project.
    pub(crate) fn inherit_class(&mut self, image: ImageId, volume: ResourceId) {
        self.inherit_last_app(image, volume);

        let owner = self.parts_of_volume(volume).first().map(|part| part.project);
        let is_own = self.compute.images.get(&image).is_some_and(|image| Some(image.project) == owner);
        if is_own && let Some(class) = self.class_of_copy(volume) {
            self.residency.data_classes.insert(Subject::Image(image), class);
        }
    }

    fn parts_of_vm(&self, id: VmId) -> Vec<Part> {
        let Some(vm) = self.compute.vms.get(&id) else { return Vec::new() };
        let own = Part { project: vm.spec.project, class: self.class_of(Subject::Vm(id)) };
        let image = if self.root_of(id).is_none() { self.image_part(vm.spec.image) } else { None };
        let volumes = self.volumes_of(id).flat_map(|(volume, _)| self.parts_of_volume(volume.id));
        let cd = vm.spec.hardware.cd_drive.image().and_then(|image| self.image_part(image));
        std::iter::once(own).chain(image).chain(cd).chain(volumes).collect()
    }

    /// A database restored from another's backups also contains that database's data.
    fn parts_of_database(&self, id: ResourceId) -> Vec<Part> {
        let part = |id: ResourceId| {
            let key = ResourceKey { kind: Kind::Database, id };
            let project = self.resources.get(&key)?.project?;
            Some(Part { project, class: self.class_of(Subject::Resource(key)) })
        };
        let source = self.spec_of::<Database>(id).and_then(|database| database.from.as_ref());
        part(id).into_iter().chain(source.and_then(|source| part(source.of))).collect()
    }

    /// Whose data an application's instances handle: that of its packages, databases and shares.
    pub(crate) fn parts_of_app(&self, id: ResourceId) -> Vec<Part> {
        let key = ResourceKey { kind: Kind::App, id };
        let Some(app) = self.resources.get(&key) else { return Vec::new() };
        let class = self.class_of(Subject::Resource(key));
        let own = app.project.map(|project| Part { project, class });

        let used = app.spec.uses().into_iter().flat_map(|used| match used.kind {
            Kind::Database => self.parts_of_database(used.id),
            Kind::Volume => self.parts_of_volume(used.id),
            _ => Vec::new(),
        });

        let mut parts: Vec<Part> = own.into_iter().chain(used).collect();

        // A package that another application uses too may be more sensitive than the declared class.
        if class.is_some() {
            let packages: BTreeSet<ImageId> = self.packages_of(id).collect();
            parts.extend(packages.into_iter().filter_map(|package| self.image_part(package)));
        }
        parts
    }

    /// The owners of a holding's data; empty if it belongs to the city, or its owner has deleted it.
    pub(crate) fn parts_of(&self, holding: Holding) -> Vec<Part> {
        match holding {
            Holding::Unit(Unit::Vm(vm)) => self.parts_of_vm(vm),
            Holding::Unit(Unit::Replica(volume) | Unit::Head(volume)) | Holding::VolumeBackup(volume) => {
                self.parts_of_volume(volume)
            }
            Holding::Unit(Unit::Member(database)) | Holding::Backup(database) => {
                self.parts_of_database(database)
            }
            Holding::Unit(Unit::Instance(key)) => self.parts_of_app(key.app),
            Holding::Image(image) => self.image_part(image).into_iter().collect(),
            Holding::Log => Vec::new(),
        }
    }
}

/// Queries about where data is allowed.
impl State {
    /// A node's country, and the legal basis there.
    pub fn location(&self, node: &Node) -> Location {
        self.law_in(node.profile.country)
    }

    /// The legal basis in a country.
    pub fn law_in(&self, country: Country) -> Location {
        let basis =
            self.residency.legal_bases.get(&country).copied().unwrap_or_else(|| LegalBasis::of(country));
        Location { country, basis }
    }

    /// Why a holding may not be on a node; `None` if it may.
    pub fn forbids(&self, holding: Holding, node: &Node, now: Timestamp) -> Option<Forbidden> {
        // Fast path: most cities have no rules, and this is called for each node of each plan.
        if self.residency.projects.is_empty() || scp_mutant::on("data-rules-ignored") {
            return None;
        }
        self.forbids_parts(&self.parts_of(holding), self.location(node), now)
    }

    /// The most sensitive class of data that a project has.
    pub fn class_of_project(&self, project: ProjectId) -> DataClass {
        self.residency.projects.get(&project).map(|residency| residency.rules.class()).unwrap_or_default()
    }

    /// How sensitive an image is.
    pub fn class_of_image(&self, image: ImageId) -> DataClass {
        let part = self.image_part(image);
        part.map(|part| part.class.unwrap_or(self.class_of_project(part.project))).unwrap_or_default()
    }

    /// Why an image may not be copied to a country; `None` if it may.
    pub fn forbids_copy(&self, image: ImageId, to: Country, now: Timestamp) -> Option<Forbidden> {
        self.forbids_parts(&self.image_part(image).into_iter().collect::<Vec<_>>(), self.law_in(to), now)
    }

    pub(crate) fn forbids_parts(&self, parts: &[Part], at: Location, now: Timestamp) -> Option<Forbidden> {
        parts.iter().find_map(|part| {
            let mut rules = self.residency.projects.get(&part.project)?.all();
            rules.find_map(|rules| self.breaks(rules, part.class, at, now))
        })
    }

    pub(crate) fn breaks(
        &self,
        rules: &DataRules,
        class: Option<DataClass>,
        at: Location,
        now: Timestamp,
    ) -> Option<Forbidden> {
        let home = self.city.as_ref()?.country;
        rules.policy.forbids(Data { class: class.unwrap_or(rules.class()), home }, at, now)
    }

    /// All holdings that are misplaced at a given time, in node order. Those that are being removed count
    /// too.
    pub fn misplaced(&self, now: Timestamp) -> Vec<Misplaced> {
        let mut found = Vec::new();
        for (node, location) in self.locations_with_limits(now) {
            for (holding, held) in self.holdings_on(node) {
                let forbidden = self.forbids_parts(&self.parts_or_remains(holding, held), location, now);
                found.extend(forbidden.map(|forbidden| Misplaced { node, holding, forbidden }));
            }
        }
        found
    }

    /// The owners of a holding's data. The remains of a deleted object count as its project's most sensitive
    /// data.
    fn parts_or_remains(&self, holding: Holding, held: &Held) -> Vec<Part> {
        let mut parts = self.parts_of(holding);
        if parts.is_empty() {
            parts.extend(held.project.map(|project| Part { project, class: None }));
        }
        parts
    }

    /// The nodes whose location some project's policy forbids for some of its data. Usually there are none,
    /// and no holding has to be checked.
    fn locations_with_limits(&self, now: Timestamp) -> Vec<(NodeId, Location)> {
        if self.residency.projects.is_empty() {
            return Vec::new();
        }

        let mut known: BTreeMap<Location, bool> = BTreeMap::new();
        let mut is_limited = |at: Location| {
            *known.entry(at).or_insert_with(|| {
                let mut rules = self.residency.projects.values().flat_map(|residency| residency.all());
                rules.any(|rules| self.breaks(rules, None, at, now).is_some())
            })
        };

        let nodes = self.nodes.values().map(|node| (node.id, self.location(node)));
        nodes.filter(|(_, at)| is_limited(*at)).collect()
    }

    /// The project's holdings that would be misplaced under these rules.
    pub(crate) fn broken_by(&self, project: ProjectId, rules: &DataRules) -> Vec<Misplaced> {
        let mut found = Vec::new();
        for (&(node, holding), held) in &self.residency.holdings {
            let parts = self.parts_or_remains(holding, held);
            let Some(at) = self.nodes.get(&node).map(|node| self.location(node)) else { continue };

            let mut own = parts.into_iter().filter(|part| part.project == project);
            let forbidden = own.find_map(|part| self.breaks(rules, part.class, at, self.time));
            found.extend(forbidden.map(|forbidden| Misplaced { node, holding, forbidden }));
        }
        found
    }

    /// Whether all of a project's data complies with its pending rules, so that they can take effect.
    pub fn may_follow(&self, project: ProjectId) -> bool {
        let next = self.residency.projects.get(&project).and_then(|residency| residency.next.as_ref());
        next.is_some_and(|next| {
            self.broken_by(project, next).is_empty() && self.transfers_broken_by(project, next).is_empty()
        })
    }

    /// Adequacy decisions that expire soon, each with the data that has to move by then.
    pub fn ending_soon(&self, now: Timestamp) -> Vec<(Location, Vec<Misplaced>)> {
        let locations: BTreeSet<Location> = self.nodes.values().map(|node| self.location(node)).collect();

        let mut ending = Vec::new();
        for location in locations {
            let LegalBasis::Adequacy { ends: Some(day) } = location.basis else { continue };
            let ends_at = day.begins();
            if ends_at <= now || ends_at.since_ms(now) > WARNING_MS {
                continue;
            }

            let mut affected = self.misplaced(ends_at);
            affected.retain(|misplaced| {
                self.nodes.get(&misplaced.node).is_some_and(|node| self.location(node) == location)
            });
            if !affected.is_empty() {
                ending.push((location, affected));
            }
        }
        ending
    }
}

/// Current and past holdings.
impl State {
    pub fn holdings_on(&self, node: NodeId) -> impl Iterator<Item = (Holding, &Held)> {
        let least = (node, Holding::Unit(Unit::Vm(VmId::from_u128(0))));
        let holdings = self.residency.holdings.range(least..).take_while(move |((at, _), _)| *at == node);
        holdings.map(|((_, holding), held)| (*holding, held))
    }

    /// Records that the node may have data of this holding from now on. An existing entry stays unchanged.
    pub(crate) fn begin_holding(&mut self, holding: Holding, node: NodeId) {
        if matches!(holding, Holding::Log | Holding::Backup(_)) {
            self.resume_holding(holding, node);
        }
        let since = self.time;
        self.hold_since(holding, node, since);
    }

    fn hold_since(&mut self, holding: Holding, node: NodeId, since: Timestamp) {
        if self.level < Level::RESOURCES || self.residency.holdings.contains_key(&(node, holding)) {
            return;
        }

        let deleted = || match holding {
            // The VM was deleted before the city recorded holdings, and its node has yet to remove it.
            Holding::Unit(Unit::Vm(vm)) => Some((None, Name::new(vm.to_string()).ok()?)),
            // The volume was deleted while this backup ran.
            Holding::VolumeBackup(volume) => {
                let held = self.trace_of_volume(volume)?;
                Some((held.project, held.name.clone()))
            }
            _ => None,
        };

        let Some((project, name)) = self.owner_of(holding).or_else(deleted) else { return };
        self.residency.holdings.insert((node, holding), Held { since, project, name });
    }

    /// A current or past holding of a volume, which names its owner after its deletion. Always `None` below level 4, whose
    /// servers do not look for one.
    pub(crate) fn trace_of_volume(&self, volume: ResourceId) -> Option<&Held> {
        if self.level < Level::FOURTH {
            return None;
        }

        let kinds = [Holding::VolumeBackup(volume), Holding::Unit(Unit::Replica(volume))];
        let keys = kinds.iter().flat_map(|kind| self.nodes.keys().map(|node| (*node, *kind)));
        let current = keys.filter_map(|key| self.residency.holdings.get(&key));
        let past =
            self.residency.past_holdings.iter().rev().filter(|holding| kinds.contains(&holding.holding));
        current.chain(past.map(|holding| &holding.held)).next()
    }

    fn owner_of(&self, holding: Holding) -> Option<(Option<ProjectId>, Name)> {
        let resource = |kind, id| {
            let resource = self.resources.get(&ResourceKey { kind, id })?;
            Some((resource.project, resource.name.clone()))
        };

        match holding {
            Holding::Unit(Unit::Vm(vm)) => {
                self.compute.vms.get(&vm).map(|vm| (Some(vm.spec.project), vm.spec.name.clone()))
            }
            Holding::Unit(Unit::Replica(id) | Unit::Head(id)) | Holding::VolumeBackup(id) => {
                resource(Kind::Volume, id)
            }
            Holding::Unit(Unit::Member(id)) | Holding::Backup(id) => resource(Kind::Database, id),
            Holding::Unit(Unit::Instance(key)) => resource(Kind::App, key.app),
            Holding::Image(id) => {
                let image = self.compute.images.get(&id)?;
                Some((image.owner(), image.name.clone()))
            }
            Holding::Log => self.city.as_ref().map(|city| (None, city.name.clone())),
        }
    }

    /// Renames the current holdings. Past holdings keep the name that they had.
    pub(crate) fn rename_holding(&mut self, holding: Holding, name: &Name) {
        for node in self.nodes.keys() {
            if let Some(held) = self.residency.holdings.get_mut(&(*node, holding)) {
                held.name = name.clone();
            }
        }
    }

    /// Records that nothing of the holding remains on the node. If there are too many past holdings, the
    /// oldest is forgotten.
    pub(crate) fn end_holding(&mut self, holding: Holding, node: NodeId) {
        let Some(mut held) = self.residency.holdings.remove(&(node, holding)) else { return };
        let Some(known) = self.nodes.get(&node) else { return };
        let node_name = known.profile.name.clone();
        let location = self.location(known);
        let until = self.time;

        // Merge successive instances of an application into one entry, or a cron job would push all other
        // history out.
        if let Holding::Unit(unit @ Unit::Instance(_)) = holding {
            let history = &mut self.residency.past_holdings;
            let mut recent =
                history.iter().rev().take_while(|past| until.since_ms(past.until) <= INSTANCES_JOINED_MS);
            let from_end = recent.position(|past| {
                matches!(past.holding, Holding::Unit(other) if other.subject() == unit.subject())
                    && past.node == node
                    && past.location == location
                    && Held { since: held.since, ..past.held.clone() } == held
            });

            if let Some(from_end) = from_end {
                let at = history.len() - 1 - from_end;
                held.since = held.since.min(history.remove(at).held.since);
            }
        }

        self.residency.past_holdings.push_back(PastHolding {
            holding,
            held,
            node,
            node_name,
            location,
            until,
        });

        while self.residency.past_holdings.len() > PAST_HOLDINGS_MAX {
            let forgotten = self.residency.past_holdings.pop_front();
            self.residency.holdings_known_from = forgotten.map_or(self.time, |holding| holding.until);
        }
    }

    /// Records that the server has moved to another location, with all its holdings.
    pub(crate) fn relocate(&mut self, node: NodeId, change: impl FnOnce(&mut Self)) {
        let entries: Vec<(Holding, Held)> =
            self.holdings_on(node).map(|(holding, held)| (holding, held.clone())).collect();
        for (holding, _) in &entries {
            self.end_holding(*holding, node);
        }

        change(self);
        self.relocate_outside(node);

        let since = self.time;
        for (holding, held) in entries {
            self.residency.holdings.insert((node, holding), Held { since, ..held });
        }
    }

    /// Called when the city's level has risen. Creates entries for the existing data, as far as it is known.
    pub(crate) fn begin_holdings(&mut self) {
        self.residency.holdings_known_from = self.time;
        let nodes = self.nodes.values().map(|node| (node.id, Holding::Log, node.joined_at));
        let vms = self.compute.vms.values().filter_map(|vm| {
            let placement = vm.placement?;
            Some((placement.node, Holding::Unit(Unit::Vm(vm.id)), placement.since))
        });

        let images = self.compute.images.values().flat_map(|image| {
            image.replicas.keys().map(|node| (*node, Holding::Image(image.id), image.created_at))
        });

        // VMs are the only units at the first format level, so only their evictions remain to be added.
        let leaving = self
            .evictions
            .values()
            .map(|eviction| (eviction.node, Holding::Unit(eviction.unit), eviction.since));
        let all: Vec<_> = nodes.chain(vms).chain(images).chain(leaving).collect();
        for (node, holding, since) in all {
            self.hold_since(holding, node, since);
        }
    }
}

//! Finds the objects whose records differ between two states.
//!
//! The tables are destructured completely, so that a new one is a compile error until it is compared or deliberately ignored.

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet, ordmap, ordset};
use scp_model::{
    Kind, ResourceId, ResourceKey, Subject,
    resource::{Of, Resource, annotation::Annotations},
    tenancy::{ApiToken, City},
};
use scp_state::{
    AppTables, ComputeTables, OperationTables, ResidencyTables, State, StorageTables, TenancyTables,
    backup_targets::BackupTables,
};

/// A row that was added, changed or removed.
pub(super) struct Row<'a, K, V> {
    pub(super) key: &'a K,
    pub(super) old: Option<&'a V>,
    pub(super) new: Option<&'a V>,
}

impl<'a, K, V> Row<'a, K, V> {
    /// The old and the new value of a changed row.
    pub(super) fn both(&self) -> Option<(&'a V, &'a V)> {
        self.old.zip(self.new)
    }

    /// Whether the row was added or removed, or has changed in more than its bookkeeping.
    fn differs(&self, is_same: impl Fn(&V, &V) -> bool) -> bool {
        !self.both().is_some_and(|(old, new)| is_same(old, new))
    }
}

/// The rows that differ. The cost is proportional to the change, because the two maps share the rest.
pub(super) fn rows<'a, K: Ord + Clone, V: PartialEq + Clone>(
    before: &'a OrdMap<K, V>,
    after: &'a OrdMap<K, V>,
) -> impl Iterator<Item = Row<'a, K, V>> {
    before.diff(after).map(|item| match item {
        ordmap::DiffItem::Add(key, new) => Row { key, old: None, new: Some(new) },
        ordmap::DiffItem::Update { old, new } => Row { key: old.0, old: Some(old.1), new: Some(new.1) },
        ordmap::DiffItem::Remove(key, old) => Row { key, old: Some(old), new: None },
    })
}

/// A resource whose record differs, with its specs. A spec is `None` while the resource is absent or in the trash.
pub(super) struct SpecRow<'a, T> {
    pub(super) id: ResourceId,
    pub(super) old: Option<&'a T>,
    pub(super) new: Option<&'a T>,
}

/// The resources of one kind whose records differ.
pub(super) fn specs<'a, T: Of>(before: &'a State, after: &'a State) -> Vec<SpecRow<'a, T>> {
    let live = |state: &'a State, key: &ResourceKey| -> Option<&'a T> {
        T::of(&state.resources.get(key).filter(|resource| !resource.is_trashed())?.spec)
    };

    let of_kind = rows(&before.resources, &after.resources).filter(|row| row.key.kind == T::KIND);
    of_kind
        .map(|row| SpecRow { id: row.key.id, old: live(before, row.key), new: live(after, row.key) })
        .collect()
}

fn keys<K: Ord + Copy, V: PartialEq + Clone>(before: &OrdMap<K, V>, after: &OrdMap<K, V>) -> Vec<K> {
    rows(before, after).map(|row| *row.key).collect()
}

fn members<K: Ord + Copy>(before: &OrdSet<K>, after: &OrdSet<K>) -> Vec<K> {
    let member = |item: ordset::DiffItem<'_, '_, K>| match item {
        ordset::DiffItem::Add(key) | ordset::DiffItem::Remove(key) => *key,
    };
    before.diff(after).map(member).collect()
}

/// The objects that appear, disappear, or change in more than their bookkeeping.
pub(super) fn differing(before: &State, after: &State) -> BTreeSet<Subject> {
    let State {
        city,
        overcommit,
        settings,
        keys: city_keys,
        nodes,
        join_tokens,
        resources,
        tenancy,
        compute,
        residency,
        apps: AppTables { statuses, codes: _, router_node: _, roots: _ },
        // The modules of these subjects compare their tables.
        storage: StorageTables { volumes: _, databases: _, disks: _, engines: _ },
        operations: OperationTables { running: _, ended: _ },
        backups: BackupTables { targets: _, repositories: _, lineage: _ },
        // Bookkeeping.
        index: _,
        time: _,
        audit_head: _,
        audit: _,
        level: _,
        evictions: _,
        derived: _,
        requests: _,
        events: _,
        next_event: _,
    } = after;

    let mut found = BTreeSet::new();
    found.extend(keys(&before.nodes, nodes).into_iter().map(Subject::Node));
    found.extend(keys(&before.join_tokens, join_tokens).into_iter().map(Subject::JoinToken));
    in_tenancy(&before.tenancy, tenancy, &mut found);
    in_compute(&before.compute, compute, &mut found);
    in_residency(&before.residency, residency, &mut found);

    for row in rows(&before.resources, resources).filter(|row| row.key.kind != Kind::AppSettings) {
        if row.differs(|old, new| has_same_settings(old, new)) {
            found.insert(Subject::Resource(*row.key));
            found.extend(row.old.into_iter().chain(row.new).map(|resource| resource.trash_subject()));
        }
    }

    for row in rows(&before.apps.statuses, statuses) {
        if row.differs(|old, new| old.releases == new.releases && old.tasks == new.tasks) {
            found.insert(Subject::Resource(ResourceKey { kind: Kind::App, id: *row.key }));
        }
    }

    // Login directories are objects of their own, and a project's key comes and goes with the project.
    let without_directories = |city: &City| City { providers: Default::default(), ..city.clone() };
    let is_city_changed = before.city.as_ref().map(without_directories)
        != city.as_ref().map(without_directories)
        || before.overcommit != *overcommit
        || before.settings != *settings
        || before.app_settings() != after.app_settings()
        || before.keys.recovery_key != city_keys.recovery_key
        || before.keys.rotations != city_keys.rotations;
    if is_city_changed {
        found.insert(Subject::City);
    }

    found
}

/// Each change of an application also notes it as the last user of its shares and databases.
fn has_same_settings(old: &Resource, new: &Resource) -> bool {
    Resource { generation: new.generation, last_app: new.last_app.clone(), ..old.clone() } == *new
}

fn in_tenancy(before: &TenancyTables, after: &TenancyTables, found: &mut BTreeSet<Subject>) {
    let TenancyTables {
        departments,
        projects,
        users,
        api_tokens,
        keypairs,
        resource_quotas,
        labels,
        annotations,
        approvers,
        // The module `city` compares this table.
        approvals: _,
        // Only the OpenStack API lists these entries, and it has no dry runs.
        directory: _,
        // Bookkeeping.
        retired_ids: _,
        failed_logins: _,
    } = after;

    found.extend(keys(&before.departments, departments).into_iter().map(Subject::Department));
    found.extend(keys(&before.projects, projects).into_iter().map(Subject::Project));
    found.extend(keys(&before.users, users).into_iter().map(Subject::User));
    found.extend(keys(&before.keypairs, keypairs).into_iter().map(Subject::Keypair));
    found.extend(keys(&before.labels, labels));
    found.extend(rows(&before.resource_quotas, resource_quotas).map(|row| Subject::Project(row.key.0)));
    found.extend(
        rows(&before.approvers, approvers).map(|row| row.key.map_or(Subject::City, Subject::Project)),
    );

    for row in rows(&before.api_tokens, api_tokens) {
        if row.differs(|old, new| ApiToken { used_at: new.used_at, ..old.clone() } == *new) {
            found.insert(Subject::ApiToken(*row.key));
        }
    }

    for row in rows(&before.annotations, annotations) {
        if row.differs(|old, new| {
            Annotations { changed_at: new.changed_at, ..Annotations::clone(old) } == **new
        }) {
            found.insert(*row.key);
        }
    }
}

fn in_compute(before: &ComputeTables, after: &ComputeTables, found: &mut BTreeSet<Subject>) {
    // `sizes` and `file_disks` change only together with their VM.
    let ComputeTables { flavors, images, vms, nesting, origins, uefi_images, sizes: _, file_disks: _ } =
        after;

    found.extend(keys(&before.flavors, flavors).into_iter().map(Subject::Flavor));
    found.extend(keys(&before.images, images).into_iter().map(Subject::Image));
    found.extend(keys(&before.origins, origins).into_iter().map(Subject::Image));
    found.extend(members(&before.uefi_images, uefi_images).into_iter().map(Subject::Image));
    found.extend(members(&before.nesting, nesting));

    for row in rows(&before.vms, vms) {
        if row.differs(|old, new| {
            old.spec == new.spec && old.is_protected == new.is_protected && old.control == new.control
        }) {
            found.insert(Subject::Vm(*row.key));
        }
    }
}

fn in_residency(before: &ResidencyTables, after: &ResidencyTables, found: &mut BTreeSet<Subject>) {
    let ResidencyTables {
        projects,
        data_classes,
        legal_bases,
        controller,
        vaults,
        hosted_vaults,
        // The module `city` compares these tables.
        outside: _,
        erasures: _,
        // Bookkeeping.
        holdings: _,
        past_holdings: _,
        holdings_known_from: _,
        left_treaties: _,
    } = after;

    found.extend(keys(&before.projects, projects).into_iter().map(Subject::Project));
    found.extend(keys(&before.data_classes, data_classes));

    let is_city_changed = before.legal_bases != *legal_bases
        || before.controller != *controller
        || before.vaults != *vaults
        || before.hosted_vaults != *hosted_vaults;
    if is_city_changed {
        found.insert(Subject::City);
    }
}

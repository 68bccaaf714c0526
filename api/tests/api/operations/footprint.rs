//! The footprint: a list of the objects that operations can leave behind. It omits ids and generated names, so runs are comparable.

use std::{collections::BTreeMap, iter::repeat_n, sync::atomic::Ordering};

use scp_backend::upgrade::Phase;
use scp_model::{
    Subject,
    image::{Image, Pending},
    resource::{Resource, Spec},
};
use scp_state::State;

use super::jobs::FakeJobs;
use crate::city::TestCluster;

/// The footprint line of an object that is visibly marked as unfinished.
pub const UNFINISHED: &str = "marked as unfinished";

/// The difference between two footprints: how many times each line was added, or removed if negative.
pub type Changes = BTreeMap<String, i32>;

pub fn footprint(cluster: &TestCluster, jobs: &FakeJobs) -> Vec<String> {
    let state = cluster.snapshot();
    let mut lines: Vec<String> = state.compute.images.values().map(|it| image(&state, it)).collect();
    lines.extend(state.resources.values().flat_map(|it| resource(&state, it, jobs)));
    lines.extend(state.compute.vms.values().map(|it| format!("VM {}", it.spec.name)));

    let cordoned = state.nodes.values().filter(|it| it.draining || !it.schedulable);
    lines.extend(cordoned.map(|it| format!("cordon of {}", it.profile.name)));

    let upgrades = state.storage.databases.values().filter_map(|it| it.upgrade_in_progress());
    lines.extend(upgrades.map(|it| format!("upgrade to {}", it.to)));

    let releases = state.apps.statuses.values().flat_map(|it| it.releases.keys());
    lines.extend(releases.map(|number| format!("release {number}")));
    lines.extend((0..cluster.reboots.load(Ordering::Relaxed)).map(|_| "reboot".to_owned()));

    let upgraded =
        cluster.packages().values().filter(|it| matches!(it.phase, Phase::Installed | Phase::Kept)).count();
    lines.extend(repeat_n("new packages".to_owned(), upgraded));

    let exported = state.operations.all().flat_map(|it| state.export_snapshots(it.id));
    lines.extend(exported.map(|_| "export snapshot".to_owned()));
    lines.extend(state.operations.running.keys().map(|_| "running operation".to_owned()));
    lines
}

fn image(state: &State, image: &Image) -> String {
    let kind = match (&image.pending, &image.snapshot, &image.source) {
        (Some(Pending::Failed { .. }), ..) => return UNFINISHED.into(),
        (None, None, None) if image.is_archive => "archive",
        (None, None, None) => "image",
        (None, Some(_), None) | (Some(Pending::InReplicas), Some(_), Some(_)) => "VM snapshot",
        (None | Some(Pending::InReplicas), None, Some(_)) => "volume snapshot",
        _ => "incomplete image",
    };

    let firmware = if state.compute.uefi_images.contains(&image.id) { " with UEFI" } else { "" };
    format!("{kind} {}{firmware}", image.name)
}

fn resource(state: &State, resource: &Resource, jobs: &FakeJobs) -> Vec<String> {
    let Resource { id, name, spec, .. } = resource;
    let mut lines = vec![spec.kind().word().to_owned()];
    lines.extend(repeat_n(format!("data in {name}"), jobs.loads_into(&id.to_string())));

    let volume = state.storage.volumes.get(id);
    if volume.is_some_and(|it| it.restored_mib.is_some() && it.fill.is_none() && !it.is_lost()) {
        lines.push("filled volume".into());
    }
    if let Spec::Database(database) = spec {
        lines.extend(database.users.keys().map(|user| format!("user {user} of {name}")));
    }

    // A project import labels each object (here with `mark`), and adds a suffix to that label while the object is incomplete.
    let labels = state.tenancy.labels.get(&Subject::Resource(resource.key()));
    if labels.is_some_and(|all| all.values().any(|it| it.as_str().starts_with("mark-"))) {
        lines.push(UNFINISHED.into());
    }

    lines
}

pub fn changes(before: &[String], after: &[String]) -> Changes {
    let mut changes = Changes::new();
    for (line, change) in before.iter().map(|it| (it, -1)).chain(after.iter().map(|it| (it, 1))) {
        *changes.entry(line.clone()).or_default() += change;
    }
    changes.retain(|_, change| *change != 0);
    changes
}

/// The number of added lines that start with `prefix`.
pub fn added(changes: &Changes, prefix: &str) -> i32 {
    changes.iter().filter(|it| it.0.starts_with(prefix)).map(|it| it.1).sum()
}

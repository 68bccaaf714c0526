//! `volumes_from`: a service gets the mounts that the file states for another one.

use std::collections::BTreeMap;

use scp_client::v1::AppServiceMount;

use super::{
    HostMount, Node, Report, Service,
    mounts::{TMPFS, VOLUME},
};
use crate::{advisor::Risk, texts};

/// What one entry of `volumes_from` adds to a service.
struct Loan {
    lender: String,
    mounts: BTreeMap<String, AppServiceMount>,
    host_mounts: Vec<HostMount>,
}

/// Returns `None` if the entry names no service, or one whose volumes cannot be shared.
fn loan(entry: &Node, services: &BTreeMap<String, Service>) -> Option<Loan> {
    let text = entry.text()?;
    let (name, mode) = text.split_once(':').unwrap_or((text, "rw"));
    let lender = services.get(name)?;

    let mut mounts = lender.spec.mounts.clone();
    mounts.retain(|_, mount| mount.kind != TMPFS);
    let mut host_mounts = lender.host_mounts.clone();
    for mount in mounts.values_mut().chain(host_mounts.iter_mut().map(|host| &mut host.mount)) {
        mount.read_only |= mode == "ro";
    }

    // An anonymous volume belongs to one service. Without stated mounts, the entry means those of the image.
    let has_anonymous = mounts.values().any(|mount| mount.kind == VOLUME && mount.source.is_empty());
    let has_mounts = !mounts.is_empty() || !host_mounts.is_empty();
    let is_possible =
        matches!(mode, "ro" | "rw") && has_mounts && !has_anonymous && lender.volumes_from.is_empty();
    is_possible.then(|| Loan { lender: name.to_owned(), mounts, host_mounts })
}

pub(super) fn resolve(services: &mut BTreeMap<String, Service>, report: &mut Report) {
    let mut loans = Vec::new();
    for (name, service) in services.iter() {
        // The last entry takes precedence, after the service's own mounts.
        for entry in service.volumes_from.iter().rev() {
            let remedy = texts::mount_same_named_volumes_in();
            match loan(entry, services) {
                Some(loan) => {
                    let message = texts::gets_only_stated_volumes(&loan.lender);
                    report.risk(Risk::MissingFiles, &entry.place, message, remedy);
                    loans.push((name.clone(), loan));
                }
                None => report.refuse(&entry.place, texts::volumes_cannot_be_shared(), remedy),
            }
        }
    }

    for (name, mut loan) in loans {
        let Some(service) = services.get_mut(&name) else { continue };
        let is_free = |target: &String| {
            !service.spec.mounts.contains_key(target)
                && service.host_mounts.iter().all(|host| host.target != *target)
        };
        loan.mounts.retain(|target, _| is_free(target));
        loan.host_mounts.retain(|host| is_free(&host.target));

        service.spec.mounts.extend(loan.mounts);
        service.host_mounts.extend(loan.host_mounts);
        service.spec.depends_on.entry(loan.lender).or_insert_with(|| "service_started".to_owned());
    }
}

//! Turns the outcomes of probes into the state of a service.

use std::collections::BTreeMap;

use scp_cluster::probe::{Outcome, ShareUsage, Target};
use scp_model::{ResourceId, volume::Volume};
use scp_state::State;

use super::{Probe, Service, noun, result};
use crate::{
    v1::{
        ProbeResult,
        ServiceState::{Down, Starting, Unchecked, Working},
    },
    view::node_reference,
};

/// Free space below which a share counts as full. ext4 rejects a write that does not fit as a whole, so a
/// full share can have some blocks left.
const FREE_BYTES_MIN: u64 = 1 << 20;

#[derive(Debug, Clone, Default)]
pub(crate) struct Evidence(BTreeMap<Probe, Outcome>);

impl Evidence {
    pub(super) fn new(outcomes: impl Iterator<Item = (Probe, Outcome)>) -> Self {
        let mut all = BTreeMap::new();
        for (probe, outcome) in outcomes {
            let (node, Target::Guests(vms)) = &probe else {
                all.insert(probe, outcome);
                continue;
            };
            for vm in vms {
                let own = match &outcome {
                    Outcome::HaltedGuests(halted) if halted.contains(vm) => {
                        Outcome::Failed("its guest is off, or paused because of a disk error".into())
                    }
                    Outcome::HaltedGuests(_) => Outcome::Passed,
                    other => other.clone(),
                };
                all.insert((*node, Target::Guests([*vm].into())), own);
            }
        }
        Self(all)
    }

    pub(crate) fn get(&self, probe: &Probe) -> Option<&Outcome> {
        self.0.get(probe)
    }

    pub(super) fn usage_of(&self, service: &Service) -> Option<ShareUsage> {
        service.probes.iter().flatten().find_map(|probe| match self.get(probe)? {
            Outcome::Share(usage) => Some(*usage),
            _ => None,
        })
    }

    /// Returns the worst result among a service's dependencies and probes. On a tie the first wins, so a
    /// cause is reported instead of its effect.
    pub(super) fn result_of(&self, state: &State, service: &Service) -> ProbeResult {
        let dependencies = service.dependencies.iter().map(|dependency| {
            let found = self.result_of(state, dependency);
            ProbeResult {
                reason: format!("{} {}: {}", noun(dependency.kind), dependency.name, found.reason),
                ..found
            }
        });
        let own: Vec<ProbeResult> = match &service.probes {
            Ok(probes) => probes.iter().map(|probe| self.result_of_probe(state, probe)).collect(),
            Err(why) => vec![result(Down, why)],
        };
        let problems = dependencies.chain(own).filter(|found| found.state != Working);
        match problems.min_by_key(|found| (found.needs_upgrade, found.state)) {
            None => result(Working, ""),
            // Report a new service as starting, unless it is a share that reports its usage, which proves
            // that it has started.
            Some(worst) if service.is_new && !worst.needs_upgrade && self.usage_of(service).is_none() => {
                result(Starting, worst.reason)
            }
            Some(worst) => worst,
        }
    }

    fn result_of_probe(&self, state: &State, probe: &Probe) -> ProbeResult {
        let server = || node_reference(state, probe.0).name;
        match (&probe.1, self.get(probe)) {
            (_, Some(Outcome::Passed)) => result(Working, ""),
            (Target::Share(id), Some(Outcome::Share(usage))) => share(state, *id, usage),
            (_, Some(Outcome::Unsupported)) => ProbeResult {
                needs_upgrade: true,
                ..result(Unchecked, format!("{} runs a release that cannot probe services", server()))
            },
            (Target::GuestBoot(_), _) => result(Starting, "its guest is booting"),
            (_, Some(Outcome::Failed(why))) => result(Down, why),
            (_, Some(Outcome::Unknown(why))) => result(Unchecked, why),
            (_, Some(Outcome::Share(_) | Outcome::HaltedGuests(_) | Outcome::Folder(_)) | None) => {
                result(Unchecked, format!("{} returned no result", server()))
            }
        }
    }
}

fn share(state: &State, id: ResourceId, usage: &ShareUsage) -> ProbeResult {
    if usage.total_bytes.saturating_sub(usage.used_bytes) < FREE_BYTES_MIN {
        result(Down, "its file system is full")
    } else if usage.used_inodes >= usage.total_inodes {
        result(Down, "its file system has no free inode")
    } else if state.spec_of::<Volume>(id).is_some_and(|volume| volume.size_mib << 20 > usage.volume_bytes) {
        result(Starting, "its file system is being enlarged")
    } else {
        result(Working, "")
    }
}

//! Turns the outcomes of probes into the evidence for a verdict. It judges nothing itself.

use std::collections::BTreeMap;

use scp_backend::probe::{Outcome, ShareUsage, Target};
use scp_model::{
    NodeId, ResourceId, Timestamp,
    verdict::{Cause, Dependency, Evidence, Finding, traffic::Traffic},
    volume::Volume,
};
use scp_state::State;

use super::{Probe, Service};
use crate::{texts, view::node_reference};

/// Free space below which a share counts as full. ext4 rejects a write that does not fit as a whole, so a
/// full share can have some blocks left.
const FREE_BYTES_MIN: u64 = 1 << 20;

#[derive(Debug, Clone, Default)]
pub struct Outcomes {
    by_probe: BTreeMap<Probe, Outcome>,
    /// The nodes that ran no probe, and why.
    absent: BTreeMap<NodeId, Finding>,
}

impl Outcomes {
    /// Adds a node's reply, or the reason why it gave none.
    pub fn add(&mut self, node: NodeId, targets: Vec<Target>, reply: Result<Vec<Outcome>, Finding>) {
        let outcomes = match reply {
            Ok(outcomes) => outcomes,
            Err(finding) => {
                self.absent.insert(node, finding);
                return;
            }
        };

        for (target, outcome) in targets.into_iter().zip(outcomes) {
            let Target::Guests(vms) = &target else {
                self.by_probe.insert((node, target), outcome);
                continue;
            };

            // The node answered for all its guests at once, but each service looks up its own guest.
            for vm in vms {
                let guest_outcome = match &outcome {
                    Outcome::HaltedGuests(halted) if halted.contains(vm) => {
                        Outcome::Failed(texts::guest_off_or_paused_because())
                    }
                    Outcome::HaltedGuests(_) => Outcome::Passed,
                    other => other.clone(),
                };
                self.by_probe.insert((node, Target::Guests([*vm].into())), guest_outcome);
            }
        }
    }

    /// Adds the outcomes of further probes. Their nodes' silence does not matter.
    pub fn join(mut self, further: Self) -> Self {
        for (probe, outcome) in further.by_probe {
            self.by_probe.entry(probe).or_insert(outcome);
        }
        self
    }

    pub fn get(&self, probe: &Probe) -> Option<&Outcome> {
        self.by_probe.get(probe)
    }

    pub fn usage_of(&self, service: &Service) -> Option<ShareUsage> {
        service.probes.iter().flatten().find_map(|probe| match self.get(probe)? {
            Outcome::Share(usage) => Some(*usage),
            _ => None,
        })
    }

    pub(super) fn evidence(&self, state: &State, service: &Service, now: Timestamp) -> Evidence {
        let dependency = |dependency: &Service| Dependency {
            kind: dependency.kind,
            id: dependency.id.clone(),
            name: dependency.name.clone(),
            verdict: self.evidence(state, dependency, now).verdict(),
        };

        Evidence {
            now,
            pause: service.pause,
            dependencies: service.dependencies.iter().map(dependency).collect(),
            checks: self.checks(state, service, now),
            ways: self.ways(state, service),
            traffic: service.pool.iter().flat_map(|pool| self.traffic(state, pool)).collect(),
            serves_since: service.serves_since,
        }
    }

    fn checks(&self, state: &State, service: &Service, now: Timestamp) -> Vec<Finding> {
        let mut checks = match &service.probes {
            Ok(probes) => probes.iter().map(|probe| self.finding(state, probe)).collect(),
            Err(finding) => vec![finding.clone()],
        };

        let members: Vec<Finding> = service.members.iter().map(|probe| self.finding(state, probe)).collect();
        if !members.is_empty() && !members.contains(&Finding::Passed) {
            let unknown = members.into_iter().find(|member| matches!(member, Finding::Unknown(_)));
            let is_starting = service.pause.is_some_and(|pause| now < pause.until);
            let cause = if is_starting {
                Cause::Check(texts::balancer_awaits_member().into())
            } else {
                Cause::NoMember
            };
            checks.push(unknown.unwrap_or(Finding::Failed(cause)));
        }

        // The state can be out of date, so its account only explains a probe that has not passed.
        if let Some(account) = &service.account
            && checks.iter().any(|check| {
                matches!(check, Finding::Failed(Cause::Check(_)) | Finding::Unknown(Cause::Check(_)))
            })
        {
            checks.insert(0, Finding::Failed(account.clone()));
        }
        checks
    }

    fn ways(&self, state: &State, service: &Service) -> Vec<Vec<Finding>> {
        let mut ways: Vec<Vec<Finding>> = Vec::new();
        for probes in &service.ways {
            ways.push(probes.iter().filter_map(|probe| self.way(state, probe)).collect());
        }
        if service.lacks_directory {
            ways.push(vec![Finding::Failed(Cause::NoDirectory)]);
        }
        ways
    }

    /// The finding about one way to a service; `None` if that way could not be tried.
    fn way(&self, state: &State, probe: &Probe) -> Option<Finding> {
        let (node, target) = probe;
        match (target, self.get(probe)?) {
            (_, Outcome::OutOfReach) => None,
            (Target::Application { .. }, Outcome::Failed(_)) => {
                Some(Finding::Failed(Cause::RouterCutOff(node_reference(state, *node).name)))
            }
            _ => Some(self.finding(state, probe)),
        }
    }

    fn traffic(&self, state: &State, pool: &str) -> Vec<Traffic> {
        let report = |node: &NodeId| match self.get(&(*node, Target::Traffic))? {
            Outcome::Traffic(pools) => pools.get(pool).cloned(),
            _ => None,
        };
        state.nodes.keys().filter_map(report).collect()
    }

    fn finding(&self, state: &State, probe: &Probe) -> Finding {
        let (node, target) = probe;
        let server = || node_reference(state, *node).name;
        let no_result = || Finding::Unknown(Cause::Check(texts::returned_no_result(&server()).into()));
        let Some(outcome) = self.get(probe) else {
            return self.absent.get(node).cloned().unwrap_or_else(no_result);
        };

        match (target, outcome) {
            (_, Outcome::Passed) => Finding::Passed,
            (Target::Share(id), Outcome::Share(usage)) => share_finding(state, *id, usage),
            (Target::GuestBoot(_), _) => Finding::Pending(Cause::Check(texts::guest_booting().into())),
            (Target::Directory(name), Outcome::Failed(_)) => {
                Finding::Failed(Cause::DirectoryUnavailable(name.clone()))
            }
            (Target::Visit { address, .. }, Outcome::Blocked { has_worked }) => {
                let cause = Cause::PortBlocked { address: *address, from: server() };
                if *has_worked { Finding::Failed(cause) } else { Finding::Suspected(cause) }
            }
            (Target::Visit { host: Some(host), .. }, Outcome::CertificateExpired) => {
                Finding::Failed(Cause::CertificateExpired { host: host.clone() })
            }
            (Target::Visit { host: Some(host), .. }, Outcome::CertificateUnfit) => {
                Finding::Failed(Cause::CertificateUnfit { host: host.clone() })
            }
            (Target::Visit { host: Some(host), .. }, Outcome::CertificateAwaited) => {
                Finding::Pending(Cause::Check(texts::router_awaits_certificate(host).into()))
            }
            (_, Outcome::Refused(refusal)) => Finding::Failed(Cause::DatabaseRefuses(refusal.clone())),
            (_, Outcome::Maintenance) => Finding::Failed(Cause::Maintenance),
            (_, Outcome::Failed(why)) => Finding::Failed(Cause::Check(why.into())),
            (_, Outcome::Unknown(why)) => Finding::Unknown(Cause::Check(why.into())),
            (_, Outcome::Unsupported) => Finding::Unknown(Cause::OldRelease(server())),
            // These outcomes do not answer a probe of this target.
            (
                _,
                Outcome::Share(_)
                | Outcome::HaltedGuests(_)
                | Outcome::Folder(_)
                | Outcome::Blocked { .. }
                | Outcome::OutOfReach
                | Outcome::CertificateExpired
                | Outcome::CertificateUnfit
                | Outcome::CertificateAwaited
                | Outcome::LivePages(_)
                | Outcome::Traffic(_),
            ) => no_result(),
        }
    }
}

fn share_finding(state: &State, id: ResourceId, usage: &ShareUsage) -> Finding {
    let volume_mib = usage.volume_bytes >> 20;

    // The enlargement comes first, because the wait of a resize would end at the verdict that the share is full.
    if state.spec_of::<Volume>(id).is_some_and(|volume| (volume.size_mib << 20) > usage.volume_bytes) {
        Finding::Pending(Cause::Check(texts::file_system_being_enlarged().into()))
    } else if usage.total_bytes.saturating_sub(usage.used_bytes) < FREE_BYTES_MIN {
        Finding::Failed(Cause::ShareFull { volume_mib })
    } else if usage.used_inodes >= usage.total_inodes {
        Finding::Failed(Cause::NoInode { volume_mib })
    } else {
        Finding::Passed
    }
}

//! Which services work for their clients, according to the simulated drivers and not to the city's state.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{Kind, ResourceKey, Subject, app::order::InstanceRun};
use scp_state::State;

use super::WINDOW_MS;
use crate::{checks::Violation, city::SimulatedCity};

/// How often per window a client looks for a running guest or a healthy instance.
const LOOKS: u64 = 6;

/// All applications, databases, shares and VMs.
pub(super) fn services(state: &State) -> BTreeSet<Subject> {
    let shares = state.resources_of(Kind::Volume).filter(|volume| state.is_share_in_use(volume.id));
    let resources = state.resources_of(Kind::App).chain(state.resources_of(Kind::Database)).chain(shares);
    let vms = state.compute.vms.keys().map(|vm| Subject::Vm(*vm));
    resources.map(|resource| Subject::Resource(resource.key())).chain(vms).collect()
}

/// The databases and volumes to which a service writes.
fn data_of(state: &State, service: Subject) -> Vec<ResourceKey> {
    match service {
        Subject::Vm(vm) => state.volumes_of(vm).map(|(volume, _)| volume.key()).collect(),
        Subject::Resource(key) if key.kind == Kind::App => {
            state.app(key.id).into_iter().flat_map(|app| app.spec.template.data()).collect()
        }
        Subject::Resource(key) => vec![key],
        _ => Vec::new(),
    }
}

impl SimulatedCity {
    /// Lets a window pass, and returns those of `services` that worked in it. `state` only says what they are made of.
    pub(super) fn working(
        &mut self,
        state: &State,
        services: &BTreeSet<Subject>,
    ) -> Result<BTreeSet<Subject>, Violation> {
        let data = services.iter().flat_map(|service| data_of(state, *service));
        let before: BTreeMap<ResourceKey, u64> = data.map(|key| (key, self.writes_to(key))).collect();

        let mut working = services.clone();
        for _ in 0..LOOKS {
            self.pass(WINDOW_MS / LOOKS)?;
            working.retain(|service| self.runs_somewhere(*service));
        }
        working
            .retain(|service| data_of(state, *service).iter().all(|key| self.writes_to(*key) > before[key]));
        Ok(working)
    }

    fn writes_to(&self, key: ResourceKey) -> u64 {
        match key.kind {
            Kind::Database => self.shared.databases.commits(key.id),
            _ => self.shared.volumes.acknowledged(key.id),
        }
    }

    /// Whether a VM has a guest, or an application a healthy instance. Other services have no such process.
    fn runs_somewhere(&self, service: Subject) -> bool {
        let mut hosts = self.hosts.iter();
        match service {
            Subject::Vm(vm) => hosts.any(|host| host.world.running().iter().any(|(id, _)| *id == vm)),
            Subject::Resource(key) if key.kind == Kind::App => {
                let mut instances = hosts.flat_map(|host| self.shared.instances.on(host.id));
                instances
                    .any(|(order, run)| order.key.app == key.id && matches!(run, InstanceRun::Healthy(_)))
            }
            _ => true,
        }
    }
}

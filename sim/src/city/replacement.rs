//! Server replacement: a server fails permanently and is removed by force, and a new server takes its place.
//!
//! The city must continue without the lost server's data, and restore its redundancy once the new server has joined.

use scp_model::{
    Command, Kind, ResourceKey, Subject, VmId,
    command::{DeleteResource, DeleteVm, RemoveNode, SetProtection},
    compliance::holding::Holding,
    image::Image,
    volume::Volume,
};

use super::SimulatedCity;
use crate::{checks::Violation, entropy::SplitMix, host::Host, world::World};

/// Share of runs in which a server is replaced, in thousandths.
const REPLACED_PERMILLE: u64 = 300;
/// First number for the names and addresses of new servers.
const FIRST_NUMBER: usize = 200;

impl SimulatedCity {
    pub(super) fn play_replacement(&mut self) -> Result<(), Violation> {
        // Use a separate random generator, so that the seed's other draws do not change.
        let mut rng = SplitMix::new(self.seed ^ 0x7e91ace);
        if !rng.chance(REPLACED_PERMILLE) {
            return Ok(());
        }
        let at = rng.below(self.hosts.len() as u64) as usize;
        let (other, lost) = ((at + 1) % self.hosts.len(), self.hosts[at].id);
        self.say(self.hosts[at].name.as_str(), "breaks for good");
        self.hosts[at].world.power_off();
        self.kill(at);
        self.net.lock().set_kernel_off(lost, u64::MAX);
        self.until("a broken server counts as down", |city| {
            let node = city.state_of(other).and_then(|state| state.nodes.get(&lost).cloned());
            node.is_some_and(|node| !node.is_up())
        })?;
        self.give_up_only_copies(other, at)?;
        self.give_up_vms_of_lost_images(other, at)?;
        self.ask(other, Command::RemoveNode(RemoveNode { node: lost, force: true }))?;

        let number = FIRST_NUMBER + at;
        let host = Host::new(number, &self.options, &self.scratch, World::new(rng.fork()));
        host.world.share(host.id, &self.shared);
        host.time.pass(self.now_us);
        self.say(host.name.as_str(), "takes its place");
        self.hosts[at] = host;
        self.start(at);
        self.until("the new server is on", |city| city.hosts[at].process().is_some())?;
        let (token, admit) = self.admission(at, number as u128);
        self.ask(other, token)?;
        self.ask(other, admit)?;
        self.until("the city converges with a new server", SimulatedCity::is_settled)
    }

    fn state_of(&self, at: usize) -> Option<std::sync::Arc<scp_state::State>> {
        Some(self.hosts[at].process()?.core.proposer.published.state())
    }

    fn give_up_vm(&mut self, other: usize, vm: VmId) -> Result<(), Violation> {
        self.ledger.vms.remove(&vm);
        // The VM may already have been deleted for another reason.
        if self.ledger.deleted.insert(vm) {
            self.ask(other, Command::DeleteVm(DeleteVm { vm }))?;
        }
        Ok(())
    }

    /// Gives up the VMs whose image is lost with the server because all other servers are drained or may not
    /// store it. An image that could have had a second replica does not qualify.
    fn give_up_vms_of_lost_images(&mut self, other: usize, at: usize) -> Result<(), Violation> {
        let lost = self.hosts[at].id;
        let Some(state) = self.state_of(other) else { return Ok(()) };
        let is_lost = |image: &Image| {
            let mut others = state.nodes.values().filter(|node| node.id != lost && !node.draining);
            image.holders().eq([lost])
                && others.all(|node| state.forbids(Holding::Image(image.id), node, state.time).is_some())
        };

        let mut vms = state
            .compute
            .vms
            .values()
            .filter(|vm| state.compute.images.get(&vm.spec.image).is_some_and(is_lost));
        vms.try_for_each(|vm| self.give_up_vm(other, vm.id))
    }

    /// Gives up the resources whose only replica is on the server, because they block its removal.
    fn give_up_only_copies(&mut self, other: usize, at: usize) -> Result<(), Violation> {
        let lost = self.hosts[at].id;
        let Some(state) = self.state_of(other) else { return Ok(()) };
        let volumes = state.storage.volumes.keys().filter(|volume| state.is_only_copy(**volume, lost));
        let volumes = volumes.map(|id| ResourceKey { kind: Kind::Volume, id: *id });
        let databases =
            state.storage.databases.keys().filter(|database| state.is_only_member(**database, lost));
        let databases = databases.map(|id| ResourceKey { kind: Kind::Database, id: *id });

        // Skip resources in the trash, which are purged when the server is removed.
        for key in volumes.chain(databases).filter(|key| !state.is_trashed(Subject::Resource(*key))) {
            if state.resources[&key].is_protected {
                let subject = Subject::Resource(key);
                self.ask(other, Command::SetProtection(SetProtection { subject, is_protected: false }))?;
            }

            // Read again: an application may have been deleted for another share already.
            let now = self.state_of(other).unwrap_or_else(|| state.clone());
            for key in now.users_of(key).map(|user| user.key()).filter(|user| user.kind == Kind::App) {
                self.ask(other, Command::DeleteResource(DeleteResource { key }))?;
            }

            let vm = state.spec_of::<Volume>(key.id).and_then(|volume| volume.vm);
            match vm {
                Some(vm) => {
                    self.give_up_vm(other, vm)?;
                    // The VM's disk is deleted with the VM, which takes a while if that runs on another server.
                    self.until("a VM whose disk is lost is deleted", |city| {
                        city.state_of(other).is_some_and(|state| !state.is_only_copy(key.id, lost))
                    })?;
                }
                None => self.ask(other, Command::DeleteResource(DeleteResource { key }))?,
            }
        }

        Ok(())
    }
}

//! Disk faults that a host finds at startup: a flipped bit, or an older copy of the disk.

use scp_chronicle::Fault as Seen;
use scp_raft::sim::Loss;

use super::{End, Faulter, Stop, over, strike};
use crate::{city::SimulatedCity, entropy::SplitMix, rot::Rot};

impl Faulter {
    /// Backs up a host's disk, and schedules its restore.
    pub(super) fn back_up(&mut self, city: &SimulatedCity, at: usize, until_us: u64) {
        let host = &city.hosts[at];
        // Back up only an intact disk: nothing would repair damage that returns with the restore.
        let is_whole = !host.disk.is_dead() && host.rot.is_none();
        if host.is_running() && is_whole && !host.is_copy && !self.backups.contains_key(&at) {
            self.backups.insert(at, host.disk.fork(Loss::Nothing));
            self.ends.push((until_us, End::PutBack(at)));
        }
    }

    /// Restores a host's disk from its backup, unless another restored host has not resynced yet: two nodes
    /// with outdated logs cannot correct each other.
    pub(super) fn put_back(&mut self, city: &mut SimulatedCity, at: usize) {
        let Some(backup) = self.backups.remove(&at) else { return };

        let is_whole = !city.hosts[at].disk.is_dead() && city.hosts[at].rot.is_none();
        if !is_whole || city.hosts.iter().any(|host| host.is_copy) {
            return;
        }

        let name = city.hosts[at].name.to_string();
        strike(city, &name, "its disk is put back to an older copy", [(at, Seen::Damage, None)]);
        city.kill(at);
        city.forget(at);
        city.hosts[at].disk = backup;
        city.hosts[at].is_copy = true;
        self.ends.push((city.now_us() + self.rng.between(100, 3_000) * 1000, End::Start(at)));
    }

    /// Kills a host's process, flips a bit on its disk, and restarts it.
    pub(super) fn rot(&mut self, city: &mut SimulatedCity, at: usize, until_us: u64) {
        if !city.hosts[at].is_running() || city.hosts[at].rot.is_some() {
            return;
        }

        self.stop(city, at, until_us, Stop::Killed);
        let host = &mut city.hosts[at];
        host.rot = Rot::strike(&host.disk, &mut self.rng);

        let Some(rot) = &host.rot else { return };
        let (name, text) = (host.name.to_string(), format!("a bit of its file {} turns round", rot.file));
        strike(city, &name, text, [(at, Seen::Damage, None)]);
        self.ends.push((until_us + self.rng.between(100, 5_000) * 1000, End::Repair(at)));
    }
}

/// Damages data at every second power cut. A separate random generator leaves the seed's other faults unchanged.
pub(super) fn damage_data(city: &SimulatedCity, at: usize) {
    let (host, mut rng) = (&city.hosts[at], SplitMix::new(city.now_us() ^ at as u64));
    if rng.chance(500)
        && let Some(text) = host.world.damage_replica(&mut rng)
    {
        strike(city, host.name.as_str(), text, []);
    }

    if let Some(text) = city.damage_member(at) {
        strike(city, host.name.as_str(), text, []);
    }
}

/// Repairs a host's flipped bit, unless its process has started despite it.
pub(super) fn repair(city: &mut SimulatedCity, at: usize) {
    over(city, at..at + 1, &[Seen::Damage]);
    let Some(rot) = city.hosts[at].rot.take() else { return };
    city.say(&city.hosts[at].name.to_string(), "its disk is repaired");

    let was_on = city.hosts[at].is_running();
    if was_on {
        city.kill(at);
        city.hosts[at].disk = city.hosts[at].disk.crash(Loss::Nothing);
    }
    rot.mend(&city.hosts[at].disk);

    if was_on {
        city.start(at);
    }
}

//! Heads that are lost, and replicas that lose data while their server is off: restored from a backup, or lost entirely.

use scp_model::{
    Epoch, NodeId,
    volume::{Contents, Mark},
};
use scp_volume::core::{Command, Core, Proof, proof::Trust};

use super::{CELLS, HeadRig, NODES};

/// A replica's metadata, which shows how current its data is, and its last backup.
#[derive(Clone)]
pub(super) struct Files {
    pub(super) proof: Proof,
    backup: ([u64; CELLS], Mark),
    /// The replica lost data, and has not stored a numbered flush (`Mark`) from a head since.
    is_damaged: bool,
}

impl Default for Files {
    fn default() -> Self {
        let proof = Proof { mark: Mark::EMPTY, trust: Trust::Restarted };
        Self { proof, backup: ([0; CELLS], Mark::EMPTY), is_damaged: false }
    }
}

impl Files {
    pub(super) fn store(&mut self, mark: Mark) {
        (self.proof, self.is_damaged) =
            (Proof { mark: self.proof.mark.max(mark), trust: Trust::Running }, false);
    }

    pub(super) fn restart(&mut self) {
        if self.proof.trust == Trust::Running {
            self.proof.trust = Trust::Restarted;
        }
    }
}

impl HeadRig {
    /// A second passes, and now and then a server is backed up.
    pub(super) fn tick(&mut self) {
        if self.core.sync().is_ready || !self.has_invisible_damage() {
            self.core.tick();
        }
        for disk in self.disks.values_mut().filter(|_| self.rng.chance(200)) {
            disk.files.backup = (disk.durable, disk.files.proof.mark);
        }
    }

    /// Whether a damaged replica looks valid by itself, so that only a comparison with another replica
    /// reveals it as outdated. Detection is then guaranteed only if that other replica responds.
    fn has_invisible_damage(&self) -> bool {
        let mut damaged =
            self.disks.values().filter(|disk| disk.files.is_damaged).map(|disk| disk.files.proof);
        damaged.any(|proof| proof.trust != Trust::Modified && proof.mark.covers(self.city.required))
    }

    /// Makes one of several identical replicas lose acknowledged writes. Before it recovers, the city may
    /// mark it stale, or the head may die.
    pub(super) fn damage_and_recover(&mut self) {
        // Run writes and flushes without reporting to the city, so that the replicas' flush numbers (marks)
        // get ahead of the city's record.
        for _ in 0..120 {
            match self.draw(10) {
                0 => self.tick(),
                1..4 => self.ask(),
                _ => self.carry_out_one(),
            }
            self.act();
        }

        self.damage_replica();
        self.act();

        match self.draw(4) {
            0 | 1 => self.lose_head(),
            2 => (0..2).for_each(|_| self.tell_city()),
            _ => {}
        }

        self.act();
        (0..60).for_each(|_| self.step(false));
        self.calm_down();
    }

    /// The head dies. The next one selects a replica in sync, whose contents are the truth from then on.
    pub(super) fn lose_head(&mut self) {
        let nodes: Vec<NodeId> = self.disks.keys().copied().collect();
        for node in nodes {
            let disk = self.disks.get_mut(&node).expect("it was listed");
            for (ticket, written, command) in std::mem::take(&mut disk.asked) {
                if self.rng.chance(500) && !matches!(command, Command::Read(_)) {
                    Self::carry_out(disk, &mut self.bytes, ticket, &written, command);
                }
            }
            disk.is_linked = false;
        }

        if std::env::var("SEED").is_ok() {
            eprintln!("HEAD LOST {:?}", self.city);
        }

        let pending =
            self.asked.values().map(|(command, bytes)| (*command, bytes.first().copied().unwrap_or(0)));
        let mut pending: Vec<(Command, u64)> = pending.collect();
        // If this guest never started, keep the previous guest's unanswered requests.
        pending.extend(self.unanswered.take().unwrap_or_default());
        self.unanswered = Some(pending);

        let awaits_all = self.has_invisible_damage();
        for copied in self.city.replicas.values_mut() {
            copied.is_away = !awaits_all && self.rng.chance(300);
        }

        self.city.revision += 1;
        (self.city.epoch, self.city.opened_as) = (Epoch(self.city.revision), Contents::MayDiffer);
        (self.asked, self.written, self.bytes) = Default::default();
        self.core = Core::new(NODES[self.draw(self.disks.len())]);
        self.core.order(&self.city);
    }

    /// Damages one replica at a time, and only while another one is in sync.
    pub(super) fn damage_replica(&mut self) {
        let nodes: Vec<NodeId> = self.disks.keys().copied().collect();
        let node = nodes[self.draw(nodes.len())];
        if self.in_sync() == [node] || self.disks.values().any(|disk| disk.files.is_damaged) {
            return;
        }

        self.break_link_of(node, true);
        let (kind, lowest) = (self.draw(3), self.core.sync().mark);
        let disk = self.disks.get_mut(&node).expect("it was listed");
        let (cells, mark) = if kind == 0 { ([0; CELLS], Mark::EMPTY) } else { disk.files.backup };

        // A block-level restore leaves no sign that the file was modified. Simulate one only if its older
        // flush number (mark) makes it detectable.
        let is_older = mark < lowest && mark < disk.files.proof.mark;
        let trust = if kind < 2 && is_older { Trust::Restarted } else { Trust::Modified };
        (disk.durable, disk.memory) = (cells, cells);
        (disk.files.proof, disk.files.is_damaged) = (Proof { mark, trust }, true);
    }
}

//! Simulates a volume's head (frontend), its replicas and the city under faults: broken links, servers that lose unflushed
//! writes, lost heads, replicas that lose data, and reordered responses. No acknowledged write may be lost, and no read may
//! return data that later disappears.
//!
//! The head is the production code ([`scp_volume::core`]); a replica is a dozen numbers. Thousands of requests take
//! milliseconds, so each seed runs them in addition to its city.

mod damage;

use std::collections::BTreeMap;

use scp_model::{
    Epoch, NodeId,
    volume::{Contents, Mark},
};
use scp_volume::core::{Action, BLOCK_BYTES, Blocks, Command, Copied, Core, HeadConfig, Range, Ticket};

use self::damage::Files;
use crate::{checks::Violation, entropy::SplitMix};

const CELL_BYTES: u64 = BLOCK_BYTES / 2;
const CELLS: usize = 12;
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A replica's disk and what its server still holds in memory.
#[derive(Clone, Default)]
struct Disk {
    durable: [u64; CELLS],
    memory: [u64; CELLS],
    files: Files,
    is_linked: bool,
    /// The replica's server has crashed since the guest started, so it may lack unflushed writes.
    has_forgotten: bool,
    /// Requests that the replica has not yet executed, each with its id and payload. A numbered flush carries
    /// its `Mark` as the payload.
    asked: Vec<(Ticket, Vec<u64>, Command)>,
}

#[derive(Debug, Clone, Copy)]
struct Cell {
    /// The newest requested write.
    asked: u64,
    /// The newest acknowledged write. The next field is the newest that an acknowledged flush covers.
    answered: u64,
    flushed: u64,
}

struct HeadRig {
    rng: SplitMix,
    core: Core,
    disks: BTreeMap<NodeId, Disk>,
    /// The city's view: which nodes have replicas, and which of those are in sync.
    city: HeadConfig,
    cells: [Cell; CELLS],
    /// The data that each request writes or has read, by request id.
    bytes: BTreeMap<Ticket, Vec<u64>>,
    asked: BTreeMap<Ticket, (Command, Vec<u64>)>,
    /// Requests that were already answered.
    written: BTreeMap<Ticket, (Command, Vec<u64>)>,
    writes: u64,
    answers: u64,
    /// The first violated invariant.
    broken: Option<String>,
    /// The previous guest's unanswered requests, retained until the next guest starts.
    unanswered: Option<Vec<(Command, u64)>>,
}

fn cells(range: Range) -> std::ops::Range<usize> {
    (range.from / CELL_BYTES) as usize..(range.to / CELL_BYTES) as usize
}

impl HeadRig {
    fn new(seed: u64) -> Self {
        let mut rng = SplitMix::new(seed);
        let count = 2 + usize::from(rng.chance(500));
        let copied = |is_in_sync| Copied { epoch: Epoch(1), is_in_sync, is_away: false };
        let replicas = NODES[..count].iter().map(|node| (*node, copied(true))).collect();

        let mut rig = Self {
            rng,
            core: Core::new(NODES[0]),
            disks: NODES[..count].iter().map(|node| (*node, Disk::default())).collect(),
            city: HeadConfig {
                epoch: Epoch(1),
                required: Mark::EMPTY,
                opened_as: Contents::Untouched,
                revision: 1,
                replicas,
            },
            cells: [Cell { asked: 0, answered: 0, flushed: 0 }; CELLS],
            bytes: BTreeMap::new(),
            asked: BTreeMap::new(),
            written: BTreeMap::new(),
            writes: 0,
            answers: 0,
            broken: None,
            unanswered: None,
        };

        rig.core.order(&rig.city);
        rig
    }

    fn draw(&mut self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).expect("it is below a small number")
    }

    fn ensure(&mut self, holds: bool, otherwise: impl FnOnce() -> String) {
        if !holds && self.broken.is_none() {
            self.broken = Some(otherwise());
        }
    }

    fn in_sync(&self) -> Vec<NodeId> {
        self.city.replicas.iter().filter(|(_, copied)| copied.is_in_sync).map(|(node, _)| *node).collect()
    }

    fn step(&mut self, faults: bool) {
        match self.draw(if faults { 100 } else { 90 }) {
            0..32 => self.ask(),
            32..35 => self.tick(),
            35..75 => self.carry_out_one(),
            75..80 => drop(self.core.copy(2 * BLOCK_BYTES)),
            80..85 => self.tell_city(),
            85..90 => self.link_one(),
            90..95 => self.break_link(false),
            95..97 => self.break_link(true),
            97 => self.damage_replica(),
            _ => self.lose_head(),
        }

        self.act();
        self.begin();
    }

    /// Starts a guest on the selected replica's contents, which must include all of the previous guest's durable writes.
    fn begin(&mut self) {
        let Some(pending) = self.unanswered.take_if(|_| self.core.sync().is_ready) else { return };
        let in_sync = self.in_sync();
        self.ensure(in_sync.len() == 1, || format!("{in_sync:?} may differ, and all serve a new guest"));

        let chosen = in_sync[0];
        let disk = self.disks[&chosen].clone();
        self.ensure(disk.memory == disk.durable, || format!("{chosen} may forget what a new guest reads"));

        for at in 0..CELLS {
            let cell = self.cells[at];
            let found = disk.memory[at];
            let is_pending = pending.iter().any(|(command, number)| {
                matches!(command, Command::Write(range) | Command::Zero(range) if cells(*range).contains(&at))
                    && *number == found
            });

            let is_safe = if disk.has_forgotten { found >= cell.flushed } else { found == cell.answered };
            self.ensure(is_safe || is_pending, || {
                format!("block {at} of {chosen} is {found} for a new guest, but {cell:?}")
            });
            self.cells[at] = Cell { asked: found, answered: found, flushed: found };
        }
        self.disks.values_mut().for_each(|disk| disk.has_forgotten = false);
    }

    /// Submits a random guest request.
    fn ask(&mut self) {
        if self.asked.len() >= 16 || !self.core.sync().is_ready {
            return;
        }

        let from = self.draw(CELLS);
        let to = (from + 1 + self.draw(3)).min(CELLS);
        let range = Range { from: from as u64 * CELL_BYTES, to: to as u64 * CELL_BYTES };
        let (command, bytes) = match self.draw(10) {
            0..5 => {
                self.writes += 1;
                (Command::Write(range), vec![self.writes; to - from])
            }
            5 => (Command::Flush, Vec::new()),
            6 => {
                self.writes += 1;
                // Zeroing also writes a unique number, so that all writes can be told apart.
                (Command::Zero(range), vec![self.writes; to - from])
            }
            // A read must return the newest write that was requested before it.
            _ => (Command::Read(range), self.cells[from..to].iter().map(|cell| cell.asked).collect()),
        };

        let ticket = self.core.guest(command);
        if let Command::Write(_) | Command::Zero(_) = command {
            self.cells[from..to].iter_mut().for_each(|cell| cell.asked = bytes[0]);
            self.bytes.insert(ticket, bytes.clone());
        }

        let expected = match command {
            // A flush covers all writes acknowledged so far.
            Command::Flush => self.cells.iter().map(|cell| cell.answered).collect(),
            _ => bytes,
        };
        self.asked.insert(ticket, (command, expected));
    }

    fn act(&mut self) {
        for action in self.core.actions() {
            if std::env::var("SEED").is_ok() {
                eprintln!("{action:?}");
            }

            match action {
                Action::Send { node, ticket, of, command } => {
                    let mark = self.core.mark_of(ticket).map(|mark| vec![mark.epoch.0, mark.flush]);
                    let bytes = mark.unwrap_or_else(|| self.part(of, command));
                    let is_linked = self.disks[&node].is_linked;
                    self.ensure(is_linked, || format!("something is sent to {node}, which is not connected"));
                    let disk = self.disks.get_mut(&node).expect("the node has a copy");
                    disk.asked.push((ticket, bytes, command));
                }
                Action::Answer { ticket, result } => {
                    self.ensure(result == Ok(()), || "a guest sees an error, and no disk is broken".into());
                    self.answered(ticket);
                }
                Action::Forget { ticket } => drop(self.bytes.remove(&ticket)),
                Action::Compare { node, with } => {
                    let disk = self.disks.get_mut(&node).expect("it has a copy");
                    disk.durable = disk.memory;

                    let (one, other) = (&self.disks[&node], &self.disks[&with]);
                    let mut differing = Blocks::default();
                    for at in (0..CELLS).filter(|at| one.memory[*at] != other.memory[*at]) {
                        differing
                            .insert(Range { from: at as u64 * CELL_BYTES, to: (at as u64 + 1) * CELL_BYTES });
                    }
                    self.core.compared(node, Some(differing));
                    self.act();
                }
                Action::ReadChecksum { .. } | Action::ExpectChecksum { .. } => {
                    unreachable!("no simulated block is damaged")
                }
                Action::Disconnect { node } => {
                    self.disks.get_mut(&node).expect("it has a copy").is_linked = false;
                }
            }
        }
    }

    /// Returns the part of request `of`'s data that lies in the command's range.
    fn part(&self, of: Ticket, command: Command) -> Vec<u64> {
        let (Command::Write(range) | Command::Zero(range)) = command else { return Vec::new() };
        let whole = match self.asked.get(&of).or_else(|| self.written.get(&of)) {
            Some((Command::Write(whole) | Command::Zero(whole), _)) => cells(*whole).start,
            // A resync's buffer starts at the command's own range.
            _ => cells(range).start,
        };
        self.bytes[&of][cells(range).start - whole..cells(range).end - whole].to_vec()
    }

    fn answered(&mut self, ticket: Ticket) {
        self.answers += 1;
        let (command, expected) = self.asked.remove(&ticket).expect("each request is answered once");
        self.written.insert(ticket, (command, Vec::new()));
        match command {
            Command::Read(range) => {
                let read = self.bytes.get(&ticket).cloned().unwrap_or_default();
                self.ensure(read == expected, || {
                    format!("{read:?} was read at {range:?}, and written {expected:?}")
                });
            }
            Command::Write(range) | Command::Zero(range) => {
                cells(range).for_each(|at| self.cells[at].answered = expected[0]);
            }
            Command::Flush => {
                for (cell, answered) in self.cells.iter_mut().zip(expected) {
                    cell.flushed = answered;
                }
            }
        }
    }

    /// Executes a random pending request of a random replica, because replicas work concurrently.
    fn carry_out_one(&mut self) {
        let busy: Vec<NodeId> =
            self.disks.iter().filter(|(_, disk)| !disk.asked.is_empty()).map(|(node, _)| *node).collect();
        if busy.is_empty() {
            return;
        }

        let node = busy[self.draw(busy.len())];
        let which = self.draw(self.disks[&node].asked.len());
        let disk = self.disks.get_mut(&node).expect("it was listed");
        let (ticket, written, command) = disk.asked.swap_remove(which);
        Self::carry_out(disk, &mut self.bytes, ticket, &written, command);

        if std::env::var("SEED").is_ok() {
            eprintln!("done {node} {ticket} {command:?} {:?}", self.bytes.get(&ticket));
        }
        if disk.is_linked {
            self.core.answered(node, ticket, Ok(()));
        }
    }

    fn carry_out(
        disk: &mut Disk,
        bytes: &mut BTreeMap<Ticket, Vec<u64>>,
        ticket: Ticket,
        written: &[u64],
        command: Command,
    ) {
        match command {
            Command::Read(range) => drop(bytes.insert(ticket, disk.memory[cells(range)].to_vec())),
            Command::Write(range) | Command::Zero(range) => {
                disk.memory[cells(range)].copy_from_slice(written);
            }
            Command::Flush => {
                disk.durable = disk.memory;
                if let [epoch, flush] = *written {
                    disk.files.store(Mark { epoch: Epoch(epoch), flush });
                }
            }
        }
    }

    /// Disconnects a replica. With `forgets`, its server also dies and loses unflushed writes.
    fn break_link(&mut self, forgets: bool) {
        let nodes: Vec<NodeId> = self.disks.keys().copied().collect();
        let node = nodes[self.draw(nodes.len())];
        self.break_link_of(node, forgets);
    }

    fn break_link_of(&mut self, node: NodeId, forgets: bool) {
        let disk = self.disks.get_mut(&node).expect("it was listed");
        // Each request in flight may or may not be executed.
        for (ticket, written, command) in std::mem::take(&mut disk.asked) {
            if self.rng.chance(500) && !matches!(command, Command::Read(_)) {
                Self::carry_out(disk, &mut self.bytes, ticket, &written, command);
            }
        }

        if forgets {
            for at in 0..CELLS {
                if self.rng.chance(500) {
                    disk.memory[at] = disk.durable[at];
                }
            }
            (disk.durable, disk.has_forgotten) = (disk.memory, true);
            disk.files.restart();
        }

        disk.is_linked = false;
        if std::env::var("SEED").is_ok() {
            eprintln!("LOST {node} forgets {forgets} now {:?}", disk.memory);
        }
        self.core.lost(node);
    }

    fn link_one(&mut self) {
        let off: Vec<NodeId> =
            self.disks.iter().filter(|(_, disk)| !disk.is_linked).map(|(node, _)| *node).collect();
        if !off.is_empty() {
            let node = off[self.draw(off.len())];
            self.disks.get_mut(&node).expect("it was listed").is_linked = true;
            if std::env::var("SEED").is_ok() {
                eprintln!("LINK {node}");
            }
            self.core.offered(node, self.disks[&node].files.proof);
        }
    }

    /// Applies the head's report to the city, as `control/state/src/apply/volume/mod.rs` does.
    fn tell_city(&mut self) {
        let sync = self.core.sync();
        if sync.revision != self.city.revision {
            return self.core.order(&self.city.clone());
        }

        if self.rng.chance(200) {
            self.city.required = self.city.required.max(sync.mark);
        }

        let before = self.city.replicas.clone();
        for (node, copied) in &mut self.city.replicas {
            copied.is_in_sync |= sync.level.contains(node);
        }

        let left = self.in_sync().iter().any(|node| !sync.lost.contains(node));
        for (node, copied) in &mut self.city.replicas {
            copied.is_in_sync &= !(left && sync.lost.contains(node));
        }

        if std::env::var("SEED").is_ok() {
            eprintln!("CITY {:?} by {sync:?}", self.city);
        }
        if self.city.replicas != before || !sync.level.is_empty() {
            self.city.revision += 1;
        }

        // The city's update may reach the head later, or never.
        if self.rng.chance(700) {
            self.core.order(&self.city.clone());
        }
    }

    /// Disconnects one replica while all are in sync, and checks that the guest's requests complete once the
    /// city has marked that replica stale.
    fn go_on_without_one(&mut self) {
        self.break_link(true);
        self.act();

        for _ in 0..8 {
            self.ask();
            self.act();
        }

        for _ in 0..1_000 {
            if self.asked.is_empty() {
                return;
            }
            match self.draw(4) {
                0 => self.tell_city(),
                _ => self.carry_out_one(),
            }
            self.act();
        }

        self.ensure(false, || "a guest waits for a copy that is away, though another has everything".into());
    }

    /// Runs without faults, and checks that all requests complete and all replicas become identical.
    fn calm_down(&mut self) {
        for _ in 0..20_000 {
            let is_level =
                self.in_sync().len() == self.disks.len() && self.core.sync().revision == self.city.revision;
            if self.asked.is_empty()
                && self.unanswered.is_none()
                && is_level
                && self.core.sync().lost.is_empty()
            {
                break;
            }

            match self.draw(4) {
                0 => self.tell_city(),
                1 => self.link_one(),
                2 => drop(self.core.copy(2 * BLOCK_BYTES)),
                _ => self.carry_out_one(),
            }

            self.act();
            self.begin();
        }

        let (asked, core) = (format!("{:?}", self.asked), format!("{:?}", self.core));
        self.ensure(self.asked.is_empty(), || format!("{asked} are never answered by {core}"));
        self.ensure(self.in_sync().len() == self.disks.len(), || format!("copies are never level: {core}"));

        while self.disks.values().any(|disk| !disk.asked.is_empty()) {
            self.carry_out_one();
            self.act();
        }

        let expected = self.cells.map(|cell| cell.answered);
        for (node, disk) in self.disks.clone() {
            self.ensure(disk.memory == expected, || {
                format!("{node} has {:?} in the end, and not {expected:?}", disk.memory)
            });
        }
    }
}

/// Number of random requests, faults and responses per simulated volume.
const STEPS: u32 = 1_200;
/// Number of times that a replica is deliberately damaged and recovered. Random faults alone seldom leave
/// time for a backup and for writes after it.
const DAMAGE_ROUNDS: u32 = 6;
/// Number of volumes simulated per seed. Each costs no more than a tick of the city.
const WORLDS: u64 = 3;

/// Runs a seed, and returns the number of answered requests.
pub fn play(seed: u64) -> Result<u64, Violation> {
    let mut answers = 0;
    for number in 0..WORLDS {
        let mut rig = HeadRig::new(seed.wrapping_mul(WORLDS).wrapping_add(number));
        for step in 0..STEPS {
            rig.step(step % 300 > 60);
            if let Some(why) = rig.broken.take() {
                return Err(Violation(format!("a volume's head, world {number}, step {step}: {why}")));
            }
        }

        rig.calm_down();
        rig.go_on_without_one();
        rig.calm_down();
        (0..DAMAGE_ROUNDS).for_each(|_| rig.damage_and_recover());
        if let Some(why) = rig.broken.take() {
            return Err(Violation(format!("a volume's head, world {number}, in the end: {why}")));
        }

        answers += rig.answers;
    }
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_acknowledged_write_is_lost_and_nobody_reads_what_is_gone_later() {
        let answers: u64 = (0..100).map(|seed| play(seed).expect("every promise is kept")).sum();
        assert!(answers > 20_000, "only {answers} requests were answered");
    }

    /// Regression: a replica's last flush overtook a write that had been acknowledged without that replica.
    #[test]
    fn a_copy_is_level_only_when_it_has_flushed_all_that_was_answered() {
        for seed in [800_601, 800_687, 800_925, 801_542] {
            play(seed).expect("every promise is kept");
        }
    }
}

//! Detects an outdated Raft log: a returning node first asks its peers what it once acknowledged to them.
//!
//! Raft relies on a node remembering the entries that it acknowledged, and its votes. A server whose disk was
//! restored from yesterday's copy has forgotten some of them. If it participated, it could help elect a leader that lacks
//! acknowledged entries, and the other nodes would lose them too.
//!
//! ```text
//!                       peers confirm that nothing is missing,
//!                       or nobody answers in time
//!   start ─▶ Asking ────────────────────────────────────────────▶ TakesPart
//!              │                                                      ▲
//!              │ an old copy: it confirmed more than it has,          │ its log has reached `last`
//!              │ or its directory was copied                          │
//!              └──▶ (waits until enough have answered) ──▶ Behind ────┘
//! ```
//!
//! | | votes | stands for election | accepts entries |
//! |---|---|---|---|
//! | Asking | no | no | no |
//! | Behind | for candidates with all entries up to `last` | no | yes |
//! | TakesPart | as in Raft | as in Raft | yes |
//!
//! # How the peers know
//! Each leader records how far every peer has acknowledged the log, also on disk, so that the record survives a restart.
//!
//! # Caveats
//! - An undetectable old copy participates: this happens if the whole disk was restored block by block, and all peers
//!   that could detect it are down.
//! - In a city with one voter, no peer can resync that voter: see [`OldCopy`], and docs/operating/copies.md.

mod judge;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::future::join_all;
use openraft::{async_runtime::WatchReceiver, raft::VoteRequest};
use scp_model::NodeId;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

pub(crate) use self::judge::Recollection;
use self::judge::{Case, Verdict};
use crate::{
    config::Config,
    core::Core,
    disk::{Disk, DiskError},
    log::record::{Ballot, Position},
    peers::ask,
    raft::Inner,
    status::Role,
    types::{LogId, Vote},
    wire::{Canvass, Refusal, Request, Response},
};

/// The file that records up to where each other node has acknowledged the log.
const CONFIRMED_FILE: &str = "confirmed";
/// This file exists while the node knows that its log is outdated.
const OLD_COPY_FILE: &str = "old-copy";
const FILE_VERSION: u16 = 1;
const FILE_BYTES_MAX: usize = 1 << 20;
/// Pause between two rounds of queries, and between two checks of the local log.
const PAUSE: Duration = Duration::from_millis(50);
/// Pause between rounds of queries when the nodes that have not responded may be away for long.
const WAIT_PAUSE: Duration = Duration::from_secs(1);
/// How often a leader saves to disk how far each peer has acknowledged the log. If the leader restarts too,
/// it may not detect that a peer was restored from a backup more recent than this interval.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node's return with an outdated log is reported, so that the administrator who restored its disk
/// sees it.
const TOLD_FOR: Duration = Duration::from_secs(3600);

/// Whether a node participates in consensus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Asking,
    Behind { last: Option<Position> },
    TakesPart,
}

/// A node that came back with an outdated log, as after a disk restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OldCopy {
    pub node: NodeId,
    /// Index up to which the node had the log when it was last heard from.
    pub has: u64,
    /// Index up to which the node once acknowledged the log, as far as this is known.
    pub confirmed: Option<u64>,
    /// The node has resynced.
    pub is_level: bool,
}

/// Whether this node participates in consensus, and what it knows of its peers' logs. Survives the
/// replacement of the `Core`.
pub(crate) struct Returning {
    disk: Arc<dyn Disk>,
    standing: watch::Sender<Standing>,
    /// True until `Raft::release` allows a node that was started with `Config::is_held` to communicate with its peers.
    is_held: watch::Sender<bool>,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    confirmed: BTreeMap<NodeId, Position>,
    is_copy: bool,
    old_copies: BTreeMap<NodeId, (OldCopy, Instant)>,
}

impl Returning {
    pub(crate) fn open(disk: Arc<dyn Disk>, config: &Config) -> Result<Self, DiskError> {
        let confirmed: BTreeMap<NodeId, Position> = match disk.open(CONFIRMED_FILE) {
            Ok(file) => {
                let mut bytes = vec![0; (file.size()? as usize).min(FILE_BYTES_MAX)];
                file.read_at(0, &mut bytes)?;
                // The file can be recreated, and a damaged one must not keep the node from starting.
                scp_codec::decode(FILE_VERSION, &bytes, FILE_BYTES_MAX).unwrap_or_default()
            }
            Err(DiskError::NotFound(_)) => BTreeMap::new(),
            Err(error) => return Err(error),
        };

        let is_known = match disk.open(OLD_COPY_FILE) {
            Ok(_) => true,
            Err(DiskError::NotFound(_)) => false,
            Err(error) => return Err(error),
        };

        let memory = Memory { confirmed, is_copy: config.is_copy || is_known, ..Memory::default() };
        let standing = watch::Sender::new(Standing::Asking);
        let is_held = watch::Sender::new(config.is_held);
        Ok(Self { disk, standing, is_held, memory: Mutex::new(memory) })
    }

    pub(crate) fn release(&self) {
        self.is_held.send_replace(false);
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("no one panics while holding this memory")
    }

    pub(crate) fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    pub(crate) fn takes_part(&self) -> bool {
        *self.standing.borrow() == Standing::TakesPart
    }

    /// Whether the node listens to a leader, if there is one.
    pub(crate) fn hears_others(&self) -> bool {
        *self.standing.borrow() != Standing::Asking
    }

    /// Whether a peer's request may be answered now.
    pub(crate) fn admits(&self, request: &Request) -> Result<(), Refusal> {
        let refused = |why: &str| Err(Refusal::Invalid(why.to_owned()));
        match (*self.standing.borrow(), request) {
            (Standing::TakesPart, _) | (_, Request::Returned { .. } | Request::Writable) => Ok(()),
            (Standing::Asking, _) => refused("this node has just come back, and asks what it missed"),
            (Standing::Behind { last }, Request::Vote(Canvass { last: theirs, .. }))
            | (Standing::Behind { last }, Request::PreVote(Canvass { last: theirs, .. })) => {
                if *theirs >= last {
                    return Ok(());
                }
                refused("this node votes only for who has what it lost")
            }
            (Standing::Behind { .. }, Request::Transfer { .. }) => refused("its log is an old copy"),
            (Standing::Behind { .. }, _) => Ok(()),
        }
    }

    /// Nodes that recently restarted with an outdated log, possibly including the local node.
    pub(crate) fn old_copies(&self) -> Vec<OldCopy> {
        let mut memory = self.memory();
        memory.old_copies.retain(|_, (copy, at)| !copy.is_level || at.elapsed() < TOLD_FOR);
        memory.old_copies.values().map(|(copy, _)| *copy).collect()
    }

    fn note_old_copy(&self, copy: OldCopy) {
        let before = self.memory().old_copies.insert(copy.node, (copy, Instant::now()));
        if !copy.is_level && before.is_none_or(|(before, _)| before.is_level) {
            let OldCopy { node, has, confirmed, .. } = copy;
            tracing::warn!(%node, has, ?confirmed, "a node came back with an old copy of its log");
        }
    }

    fn is_copy(&self) -> bool {
        self.memory().is_copy
    }

    /// On the leader, records the peers' positions. Returns true if any has changed.
    fn note_confirmed(&self, matched: impl Iterator<Item = (NodeId, LogId)>) -> bool {
        let mut memory = self.memory();
        let mut is_new = false;
        for (node, at) in matched {
            let at = Position::from(at);
            if memory.confirmed.get(&node).is_none_or(|known| *known < at) {
                memory.confirmed.insert(node, at);
                is_new = true;
            }
        }

        is_new
    }
}

impl Core {
    /// Returns what this node remembers about a restarted peer, and records whether that peer's log is outdated.
    pub(crate) fn recollect(
        &self,
        from: NodeId,
        theirs: Option<Position>,
        lost: Option<u64>,
    ) -> Recollection {
        let returning = &self.returning;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<NodeId> = metrics.membership_config.membership().voter_ids().collect();
        let only_asker_votes = voters.iter().eq([&from]);

        // If the requester is the only voter, it has acknowledged everything committed.
        let committed = metrics.local_committed.map(Position::from);
        let last = if only_asker_votes { committed } else { self.log.last().map(Position::from) };
        let live = metrics.replication.as_ref().and_then(|matched| matched.get(&from).copied().flatten());
        let noted = returning.memory().confirmed.get(&from).copied();
        let implied = if only_asker_votes { committed } else { None };
        let confirmed = live.map(Position::from).max(noted).max(implied);
        let index = |at: Option<Position>| at.map_or(0, |at| at.index);

        let newly_lost = if confirmed > theirs { confirmed.map(|at| at.index) } else { None };
        let lost = newly_lost.max(lost);
        let known = returning.memory().old_copies.get(&from).map(|(copy, _)| *copy);
        if lost.is_some() || known.is_some() {
            let confirmed = lost.or(known.and_then(|copy| copy.confirmed));
            let copy = OldCopy { node: from, has: index(theirs), confirmed, is_level: lost.is_none() };
            returning.note_old_copy(copy);
        }

        let ballot = self.log.vote().map(Ballot::from);
        Recollection { ballot, last, confirmed, voters, takes_part: returning.takes_part() }
    }

    /// Ensures that this node casts no conflicting vote in `ballot` or an earlier election, in which it may
    /// have voted before it lost part of its log.
    async fn promise(&self, me: NodeId, ballot: Ballot, others: &BTreeSet<NodeId>) {
        let ballot = if ballot.candidate == me {
            // This node was itself the candidate, and must not resume that election, so vote for another node in the next term.
            match others.first() {
                Some(other) => Ballot { term: ballot.term + 1, candidate: *other, won: false },
                None => return,
            }
        } else {
            Ballot { won: false, ..ballot }
        };

        // These calls fail only when openraft stops, and then this node is shutting down.
        let Ok((current, _)) = self.current_vote().await else { return };
        let request = VoteRequest {
            vote: Vote::from(ballot),
            last_log_id: self.log.last(),
            // After a start, openraft renews the lease of the last leader. Only a transfer bypasses it.
            leadership_transfer_from: Some(current),
        };
        let _ = self.raft.vote(request).await;
    }
}

/// Runs after startup until this node participates in consensus, and all its peers know that its log is complete.
pub(crate) async fn settle(inner: Arc<Inner>, mut stop: watch::Receiver<bool>) {
    let settled = async {
        let mut is_held = inner.parts.returning.is_held.subscribe();
        // This cannot fail, because the channel's sender lives as long as `inner`.
        let _ = is_held.wait_for(|is_held| !is_held).await;
        let has_promised = inner.core().is_some_and(|core| core.log.has_vote());
        let asks = has_promised && !scp_mutant::on("old-copy-votes");
        let mut uninformed = if asks { ask_others(&inner).await } else { BTreeSet::new() };
        inner.parts.returning.standing.send_replace(Standing::TakesPart);

        while !uninformed.is_empty() {
            sleep(WAIT_PAUSE).await;
            uninformed = report_resynced(&inner, uninformed).await;
        }
    };

    tokio::select! {
        () = settled => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
}

/// Returns the peers that may still list this node's log as outdated.
async fn ask_others(inner: &Arc<Inner>) -> BTreeSet<NodeId> {
    let began = Instant::now();
    let me = inner.parts.config.node;
    let returning = &inner.parts.returning;
    let mut others = BTreeSet::new();

    // The log position that this node once acknowledged but has lost. Once known, it is sent with each
    // request, or the peers would assume that this node's log is complete.
    let mut lost = None;
    loop {
        // There is no `Core` while the log is being reopened after a disk failure.
        let Some(core) = inner.core() else { return BTreeSet::new() };
        let own = core.log.last().map(Position::from);

        // openraft's metrics list no members until its core task has run, and with no members it would seem that all
        // peers have answered. Wait for a no-op request: the task publishes its metrics before it handles one.
        let (_, members) = members_of(&core);
        if members.is_empty() && core.raft.with_raft_state(|_| ()).await.is_err() {
            sleep(PAUSE).await;
            continue;
        }

        let (voters, members) = members_of(&core);
        others.extend(members.into_iter().filter(|node| *node != me));

        let answers = answers(inner, &others, own, lost).await;
        let case = Case {
            me,
            own,
            others: &others,
            voters: &voters,
            is_copy: returning.is_copy(),
            waited: began.elapsed() >= inner.parts.config.patience_max(),
            answers: &answers,
        };

        if let Some(missing) = case.missing()
            && !case.is_copy
        {
            remember_old_copy(inner).await;
            tracing::warn!(has = ?own, confirmed = ?missing, "this node's log is an old copy: it takes no part yet");
        }

        let verdict = case.judge();
        let is_short = match verdict {
            Verdict::Wait => returning.is_copy() && case.waited,
            Verdict::Behind { last, .. } => own < last,
            Verdict::TakesPart => false,
        };

        if is_short {
            let has = own.map_or(0, |at| at.index);
            let confirmed = case.missing().map(|at| at.index);
            returning.note_old_copy(OldCopy { node: me, has, confirmed, is_level: false });
            // Tell the peers, because not all of them can detect the outdated log themselves, and any of them
            // may serve the city's status.
            if lost.is_none() {
                lost = confirmed.or(Some(has));
                self::answers(inner, &others, own, lost).await;
            }
        }

        match verdict {
            Verdict::Wait => sleep(if case.waited { WAIT_PAUSE } else { PAUSE }).await,
            Verdict::TakesPart => return BTreeSet::new(),
            Verdict::Behind { last, ballot } => {
                if let Some(ballot) = ballot {
                    core.promise(me, ballot, &others).await;
                }
                returning.standing.send_replace(Standing::Behind { last });
                catch_up(inner, last).await;
                return report_resynced(inner, others).await;
            }
        }

        others.extend(answers.into_values().flat_map(|answer| answer.voters).filter(|node| *node != me));
    }
}

fn members_of(core: &Core) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    (membership.voter_ids().collect(), membership.nodes().map(|(node, _)| *node).collect())
}

async fn answers(
    inner: &Inner,
    others: &BTreeSet<NodeId>,
    last: Option<Position>,
    lost: Option<u64>,
) -> BTreeMap<NodeId, Recollection> {
    let parts = &inner.parts;
    let request = Request::Returned { last, lost };
    let asked = others.iter().map(async |other| {
        let answer = ask(&*parts.network, *other, &request, parts.config.election_timeout_max).await;
        match answer {
            Ok(Response::Recollection(answer)) => Some((*other, answer)),
            Ok(_) | Err(_) => None,
        }
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Waits until the log durably holds everything up to `last`.
async fn catch_up(inner: &Arc<Inner>, last: Option<Position>) {
    loop {
        let Some(core) = inner.core() else { return };
        let own = core.log.last().map(Position::from);
        if own >= last && core.log.sync().await.is_ok() {
            break;
        }
        sleep(PAUSE).await;
    }

    let me = inner.parts.config.node;
    let returning = &inner.parts.returning;
    let disk = returning.disk.clone();
    let forgotten = move || disk.remove(OLD_COPY_FILE).and_then(|()| disk.sync_dir());
    if let Ok(Err(error)) = inner.parts.applier.worker().run(forgotten).await {
        tracing::warn!(%error, "this node asks the others again after its next start");
    }
    returning.memory().is_copy = false;

    let own = inner.core().and_then(|core| core.log.last()).map(Position::from);
    let known = returning.memory().old_copies.get(&me).map(|(copy, _)| *copy);
    if let Some(copy) = known {
        let has = own.map_or(0, |at| at.index);
        returning.note_old_copy(OldCopy { has, is_level: true, ..copy });
        tracing::info!(has, "this node's log is complete again: it takes part");
    }
}

/// Tells these peers that this node's log is complete, and returns the members that must be told again.
///
/// A report can be lost. It can also be overtaken by this node's acknowledgement of a later entry: the leader then takes the
/// reported position for an outdated log.
async fn report_resynced(inner: &Inner, mut peers: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let Some(core) = inner.core() else { return peers };
    let own = core.log.last().map(Position::from);
    let (_, members) = members_of(&core);
    let answers = answers(inner, &peers, own, None).await;
    peers.retain(|peer| {
        members.contains(peer) && answers.get(peer).is_none_or(|answer| answer.confirmed > own)
    });
    peers
}

/// Records on disk that the log is outdated, because after a restart fewer nodes may be available to confirm
/// it.
async fn remember_old_copy(inner: &Inner) {
    let returning = &inner.parts.returning;
    returning.memory().is_copy = true;
    let disk = returning.disk.clone();
    let noted = inner.parts.applier.worker().run(move || disk.replace(OLD_COPY_FILE, &[])).await;
    if let Ok(Err(error)) = noted {
        tracing::warn!(%error, "it cannot be noted that this node's log is an old copy");
    }
}

/// While this node leads, periodically records how far each peer has acknowledged the log.
pub(crate) async fn note_confirmed(inner: Arc<Inner>, mut stop: watch::Receiver<bool>) {
    let mut ends = false;
    while !ends {
        tokio::select! {
            () = sleep(NOTE_INTERVAL) => {}
            _ = stop.wait_for(|stop| *stop) => ends = true,
        }

        let status = inner.status();
        let Some(core) = inner.core() else { continue };
        if status.borrow().role != Role::Leader {
            continue;
        }

        let metrics = core.raft.metrics();
        let matched = metrics.borrow_watched().replication.clone().unwrap_or_default();
        let me = inner.parts.config.node;
        let matched = matched.into_iter().filter(|(node, _)| *node != me);
        let returning = inner.parts.returning.clone();
        if !returning.note_confirmed(matched.filter_map(|(node, at)| Some((node, at?)))) {
            continue;
        }

        let write = move || {
            let confirmed = returning.memory().confirmed.clone();
            let bytes = scp_codec::encode(FILE_VERSION, &confirmed).expect("positions encode");
            returning.disk.replace(CONFIRMED_FILE, &bytes)
        };

        if let Ok(Err(error)) = inner.parts.applier.worker().run(write).await {
            tracing::debug!(%error, "what others confirmed is noted later");
        }
    }
}

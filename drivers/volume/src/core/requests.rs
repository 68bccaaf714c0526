//! A request's life cycle: it waits for overlapping requests, goes to the replicas, is acknowledged, and is retained until a flush
//! with a mark covers it. Until then the head counts a write as unflushed.

use scp_model::{NodeId, volume::Mark};

use super::{
    Action, Command, Core, Errno, IO_ERROR, Ticket,
    replica::{Replica, Role},
};

/// Maximum size of the unflushed writes that the head retains. Even over a slow network, a guest writes this
/// much in half a second.
const UNFLUSHED_BYTES_MAX: u64 = 32 << 20;

#[derive(Debug)]
pub(super) struct Request {
    pub(super) command: Command,
    pub(super) origin: Origin,
    /// The flush number for the replicas to store. Set only for flushes that the head itself issues.
    pub(super) mark: Option<Mark>,
    pub(super) is_begun: bool,
    pub(super) is_answered: bool,
    /// When a write was acknowledged, or a flush started.
    moment: u64,
    /// The replicas whose reply is outstanding, not counting those to which the request is being resent.
    open: Vec<NodeId>,
    pub(super) done_by: Vec<NodeId>,
    /// Whether every in-sync replica has flushed the request, so that it may be dropped.
    is_flushed: bool,
    /// For a read: the replicas on which its range is damaged.
    damaged_on: Vec<NodeId>,
    /// Whether this read becomes a [`Command::Zero`] if no replica has the range intact.
    zeroes_damage: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Guest,
    /// A flush that the head issues itself: when it opens the volume, to make the replicas store a new flush
    /// number (mark), or because too much data is unflushed.
    Own,
    /// The head's last flush.
    Closing,
    /// The last flush of a replica that has finished its resync.
    Seal(NodeId),
}

impl Request {
    fn new(command: Command, origin: Origin, mark: Option<Mark>) -> Self {
        Self {
            command,
            origin,
            mark,
            is_begun: false,
            is_answered: false,
            moment: 0,
            open: Vec::new(),
            done_by: Vec::new(),
            is_flushed: false,
            damaged_on: Vec::new(),
            zeroes_damage: false,
        }
    }

    /// Stops waiting for the node.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.open.retain(|open| *open != node);
    }

    /// Whether the node was sent the request, and has not responded.
    pub(super) fn is_open_at(&self, node: NodeId) -> bool {
        self.open.contains(&node)
    }

    /// Whether a flush concerns the node.
    pub(super) fn is_for(&self, node: NodeId) -> bool {
        match self.origin {
            Origin::Guest | Origin::Own | Origin::Closing => true,
            Origin::Seal(only) => only == node,
        }
    }
}

impl Core {
    /// Submits a guest's request.
    pub fn guest(&mut self, command: Command) -> Ticket {
        self.ask(command, Origin::Guest)
    }

    /// Reads a block, and zeroes it if it is damaged on every replica, with no other write in between. If a replica is
    /// stale, the request fails instead of zeroing, because that replica may have the block intact.
    pub fn read_or_zero(&mut self, offset: u64) -> Ticket {
        let ticket = self.guest(Command::Read(super::repair::block_at(offset)));
        self.requests.get_mut(&ticket).expect("no replica has answered yet").zeroes_damage = true;
        ticket
    }

    pub(super) fn ask(&mut self, command: Command, origin: Origin) -> Ticket {
        let ticket = self.next_ticket();
        let mark = if origin == Origin::Guest { None } else { Some(self.marking.next()) };
        if origin == Origin::Own {
            self.marking.is_due = false;
        }
        self.requests.insert(ticket, Request::new(command, origin, mark));

        if self.is_held_up(command, self.waiting.len()) {
            self.waiting.push_back(ticket);
        } else {
            self.begin(ticket);
        }

        ticket
    }

    pub(super) fn next_ticket(&mut self) -> Ticket {
        self.next += 1;
        self.next
    }

    /// Whether another request is using the same bytes, or has been waiting for them longer.
    pub(super) fn is_held_up(&self, command: Command, waiting_before: usize) -> bool {
        let Some(range) = command.range() else { return false };
        let is_in_the_way = |other: Command| {
            let changes = command.changes().is_some() || other.changes().is_some();
            changes && other.range().is_some_and(|other| other.overlaps(range))
        };

        let mut waiting =
            self.waiting.iter().take(waiting_before).filter_map(|ticket| self.requests.get(ticket));
        self.busy.iter().any(|(_, other)| is_in_the_way(*other))
            || waiting.any(|request| is_in_the_way(request.command))
    }

    /// Starts the waiting requests that can start now.
    pub(super) fn advance(&mut self) {
        let mut at = 0;
        while let Some(ticket) = self.waiting.get(at).copied() {
            let command = self.requests.get(&ticket).expect("what waits is known").command;
            if self.is_held_up(command, at) {
                at += 1;
            } else {
                self.waiting.remove(at);
                self.begin(ticket);
            }
        }
    }

    fn begin(&mut self, ticket: Ticket) {
        let request = self.requests.get_mut(&ticket).expect("what begins is known");
        request.is_begun = true;

        let command = request.command;
        if command.range().is_some() && !scp_mutant::on("overlaps-allowed") {
            self.busy.push((ticket, command));
        }

        match command {
            Command::Read(_) => self.route(ticket),
            Command::Write(range) | Command::Zero(range) => {
                if let Command::Write(range) = command {
                    self.unflushed_bytes += range.bytes();
                }

                for (node, replica) in &mut self.replicas {
                    match (&mut replica.role, replica.is_connected) {
                        (Role::Copying { missing, .. }, false) => missing.insert(range),
                        (Role::InSync | Role::Sealing, false) => {}
                        (Role::InSync, true) => {}
                        (Role::Sealing | Role::Copying { .. }, true) => replica.unflushed.insert(range),
                    }

                    if replica.is_connected {
                        replica.todo.push_back(ticket);
                        request.open.push(*node);
                    }
                }

                self.pump_all();
            }
            Command::Flush => {
                self.moment += 1;
                request.moment = self.moment;
                self.flushes.insert(ticket);
                self.pump_all();
            }
        }

        let has_too_much = self.unflushed_bytes > UNFLUSHED_BYTES_MAX;
        if has_too_much && !self.has_own_flush() {
            self.ask(Command::Flush, Origin::Own);
        }
    }

    pub(super) fn has_own_flush(&self) -> bool {
        self.flushes.iter().any(|ticket| self.requests[ticket].origin == Origin::Own)
    }

    fn pump_all(&mut self) {
        let nodes: Vec<NodeId> = self.replicas.keys().copied().collect();
        for node in nodes {
            self.pump(node);
        }
    }

    /// A replica to read from.
    pub(super) fn source(&self) -> Option<NodeId> {
        self.source_except(&[])
    }

    pub(super) fn is_read(&self, ticket: Ticket) -> bool {
        self.requests.get(&ticket).is_some_and(|request| matches!(request.command, Command::Read(_)))
    }

    /// Retries a read on another replica, after this one has answered [`DAMAGED`](super::DAMAGED).
    pub(super) fn read_elsewhere(&mut self, node: NodeId, ticket: Ticket) {
        let request = self.requests.get_mut(&ticket).expect("the read was found before");
        request.forget(node);
        request.damaged_on.push(node);
        self.route(ticket);
    }

    fn route(&mut self, ticket: Ticket) {
        let damaged_on = &self.requests.get(&ticket).expect("what is sent is known").damaged_on;
        let Some(node) = self.source_except(damaged_on) else {
            let mut in_sync = self.replicas.iter().filter(|(_, replica)| replica.role == Role::InSync);
            if !damaged_on.is_empty() && in_sync.all(|(node, _)| damaged_on.contains(node)) {
                self.damaged_everywhere(ticket);
            }
            return;
        };

        let request = self.requests.get_mut(&ticket).expect("what is sent is known");
        request.open.push(node);
        self.replicas.get_mut(&node).expect("the source is known").sent.push(ticket);
        self.actions.push(Action::Send { node, ticket, of: ticket, command: request.command });
    }

    fn damaged_everywhere(&mut self, ticket: Ticket) {
        let are_in_sync = self.replicas.values().all(|replica| replica.role == Role::InSync);
        let request = self.requests.get_mut(&ticket).expect("the read was found before");
        let range = match request.command.range() {
            Some(range) if request.zeroes_damage && are_in_sync => range,
            Some(_) | None => return self.finish(ticket, Err(IO_ERROR)),
        };
        *request = Request::new(Command::Zero(range), request.origin, None);

        // Queue the read ahead of the writes that have waited for it.
        self.busy.retain(|(busy, _)| *busy != ticket);
        self.waiting.push_front(ticket);
    }

    /// Reroutes the reads that no replica is serving any more.
    pub(super) fn reroute(&mut self) {
        let is_lost = |request: &Request| {
            matches!(request.command, Command::Read(_)) && request.is_begun && request.open.is_empty()
        };
        let lost: Vec<Ticket> =
            self.requests.iter().filter(|(_, request)| is_lost(request)).map(|(ticket, _)| *ticket).collect();
        for ticket in lost {
            self.route(ticket);
        }
    }

    /// Re-evaluates all requests after a replica connected, was lost or changed its role.
    pub(super) fn review(&mut self) {
        self.pump_all();
        let open: Vec<Ticket> = self.requests.keys().copied().collect();
        for ticket in open {
            self.settle(ticket);
        }
        self.compare_all();
        let nodes: Vec<NodeId> = self.replicas.keys().copied().collect();
        for node in nodes {
            self.seal(node);
        }
        self.advance();
    }

    pub(super) fn done(&mut self, node: NodeId, ticket: Ticket) {
        let Some(request) = self.requests.get_mut(&ticket) else { return };
        request.forget(node);

        if let Some(mark) = request.mark
            && let Some(Replica { evidence, .. }) = self.replicas.get_mut(&node)
            && evidence.admitted.is_some()
        {
            evidence.mark = evidence.mark.max(mark);
        }

        if !request.done_by.contains(&node) {
            request.done_by.push(node);
        }
        self.settle(ticket);
    }

    /// Acknowledges a request if possible, and forgets it once nothing needs it.
    fn settle(&mut self, ticket: Ticket) {
        let Some(request) = self.requests.get_mut(&ticket).filter(|request| request.is_begun) else { return };
        let mut needed =
            self.replicas.iter().filter(|(_, replica)| Self::is_needed(replica)).map(|(node, _)| node);
        match request.command {
            Command::Read(_) => {
                if !request.done_by.is_empty() {
                    self.finish(ticket, Ok(()));
                }
            }
            Command::Write(_) | Command::Zero(_) => {
                let is_done = if scp_mutant::on("one-replica-suffices") {
                    !request.done_by.is_empty()
                } else {
                    needed.all(|node| request.done_by.contains(node))
                };

                if !request.is_answered && is_done {
                    request.is_answered = true;
                    self.marking.is_due = true;
                    self.moment += 1;
                    request.moment = self.moment;
                    self.actions.push(Action::Answer { ticket, result: Ok(()) });
                }

                if request.is_answered && request.open.is_empty() {
                    self.busy.retain(|(busy, _)| *busy != ticket);
                    if request.is_flushed {
                        self.forget(ticket);
                    }
                }
            }
            Command::Flush => {
                let is_done = match request.origin {
                    Origin::Guest | Origin::Own | Origin::Closing => {
                        needed.all(|node| request.done_by.contains(node))
                    }
                    Origin::Seal(node) => request.done_by.contains(&node),
                };

                if is_done {
                    let origin = request.origin;
                    let began = request.moment;
                    self.finish_flush(ticket, origin, began);
                }
            }
        }
    }

    /// Finishes a flush that every replica which it concerns has executed.
    fn finish_flush(&mut self, ticket: Ticket, origin: Origin, began: u64) {
        match origin {
            Origin::Guest | Origin::Own | Origin::Closing => {
                self.is_ready = true;
                // Keep the retained writes after a guest's flush. Such a flush stores no flush number (mark) on the
                // replicas, so a replica restored to a point just before it would still be admitted, and would need
                // these writes again.
                if origin != Origin::Guest {
                    self.flushed(began);
                }
                self.compare_all();
            }
            Origin::Seal(node) => self.sealed(node),
        }

        self.finish(ticket, Ok(()));
    }

    /// Records that all writes acknowledged before the flush began are durable on all replicas.
    fn flushed(&mut self, began: u64) {
        let mut finished = Vec::new();
        for (ticket, request) in &mut self.requests {
            if request.command.changes().is_some() && request.is_answered && request.moment < began {
                request.is_flushed = true;
                if request.open.is_empty() {
                    finished.push(*ticket);
                }
            }
        }

        for ticket in finished {
            self.forget(ticket);
        }
    }

    /// Sends the result to the requester, and forgets the request.
    fn finish(&mut self, ticket: Ticket, result: Result<(), Errno>) {
        let Some(request) = self.requests.get(&ticket) else { return };
        if matches!(request.origin, Origin::Guest | Origin::Closing) {
            self.actions.push(Action::Answer { ticket, result });
        }
        self.forget(ticket);
    }

    pub(super) fn forget(&mut self, ticket: Ticket) {
        let Some(request) = self.requests.remove(&ticket) else { return };
        match request.command {
            Command::Write(range) => self.unflushed_bytes -= range.bytes(),
            Command::Flush => drop(self.flushes.remove(&ticket)),
            Command::Read(_) | Command::Zero(_) => {}
        }

        self.busy.retain(|(busy, _)| *busy != ticket);
        self.actions.push(Action::Forget { ticket });
    }

    /// Handles a replica's error. If another replica can execute the request, the failing replica is
    /// disconnected; otherwise the guest gets the error.
    pub(super) fn failed(&mut self, node: NodeId, ticket: Ticket, errno: Errno) {
        // This is part of a replayed write. It is retried when the replica reconnects.
        let Some(request) = self.requests.get(&ticket) else {
            self.actions.push(Action::Disconnect { node });
            return self.lost(node);
        };

        let is_needed = self.replicas.get(&node).is_some_and(Self::is_needed);
        let has_others =
            self.replicas.iter().any(|(other, replica)| *other != node && replica.role == Role::InSync);
        if !is_needed || has_others || !matches!(request.origin, Origin::Guest | Origin::Closing) {
            self.actions.push(Action::Disconnect { node });
            return self.lost(node);
        }

        // Other replicas that got the request may have executed it, so they are resynced again.
        let others =
            self.replicas.iter().filter(|(other, replica)| **other != node && replica.sent.contains(&ticket));
        let others: Vec<NodeId> = others.map(|(other, _)| *other).collect();
        for other in others {
            self.actions.push(Action::Disconnect { node: other });
            self.lost(other);
        }

        if let Some(range) = self.requests.get(&ticket).and_then(|request| request.command.changes()) {
            for replica in self.replicas.values_mut() {
                if let Role::Copying { missing, .. } = &mut replica.role {
                    missing.insert(range);
                }
            }
        }

        self.finish(ticket, Err(errno));
    }
}

//! A test city driven by short text commands. Every command is also checked: the invariants
//! hold, a rejection left no trace, and a repeated request gets a response and changes nothing.

mod app_logins;
mod approvals;
mod apps;
pub mod backup_targets;
mod concise;
pub mod coverage;
mod images;
mod keys;
mod networks;
pub mod nodes;
mod operations;
pub mod residency;
pub mod resources;
mod snapshots;
mod storage_reports;
mod tokens;
mod trash;
mod users;
pub mod vaults;
mod versions;
mod vm_control;
pub mod words;

use std::collections::BTreeMap;

use scp_model::{
    Actor, Command, Event, NodeId, Proposal, PublicKey, Rejection, RequestId, Timestamp, VmId,
    database::Member, node::NodeProfile, volume::Replica,
};
use scp_state::{NewBeginning, State, invariants, node_id_of};
use sha2::{Digest as _, Sha256};

use self::concise::concise;

/// A parsed script line: a verb, positional arguments and `key=value` settings.
pub struct Line<'a> {
    pub verb: &'a str,
    pub subjects: Vec<&'a str>,
    pub settings: BTreeMap<&'a str, &'a str>,
}

impl<'a> Line<'a> {
    fn parse(text: &'a str) -> Self {
        let mut words = text.split_whitespace();
        let verb = words.next().expect("a line of a script has a verb");
        let mut line = Line { verb, subjects: Vec::new(), settings: BTreeMap::new() };
        for word in words {
            match word.split_once('=') {
                Some((key, value)) => {
                    assert!(line.settings.insert(key, value).is_none(), "{key} twice: {text}")
                }
                None => line.subjects.push(word),
            }
        }

        line
    }

    pub fn subject(&self, at: usize) -> &'a str {
        self.subjects.get(at).unwrap_or_else(|| panic!("{} needs {} words", self.verb, at + 1))
    }

    pub fn setting(&self, key: &str) -> Option<&'a str> {
        self.settings.get(key).copied()
    }

    pub fn number(&self, key: &str) -> Option<u64> {
        self.setting(key).map(|value| value.parse().unwrap_or_else(|_| panic!("{key}={value} is no number")))
    }
}

/// The city under test, and the short names of everything in its script.
#[derive(Clone, Default)]
pub struct World {
    pub state: State,
    pub seen: coverage::Seen,
    /// All proposals applied so far, each with its index.
    pub log: Vec<(u64, Proposal)>,
    unchecked: bool,
    /// The approval that was most recently missing for a command.
    refused_need: Option<scp_model::compliance::approval::ApprovalNeed>,
    clock: u64,
    requests: u128,
    /// Maps an id's text to its short name in the script.
    ids: BTreeMap<String, String>,
}

impl World {
    pub fn new() -> Self {
        Self { clock: 1_000_000, ..Self::default() }
    }

    /// Creates a city that skips the checks after each command, for tests that fill a large table.
    pub fn unchecked() -> Self {
        Self { unchecked: true, ..Self::new() }
    }

    /// Maps a short name to a numeric id. Equal names of different kinds get different ids.
    pub fn number(&mut self, kind: &str, name: &str) -> u128 {
        let hash = Sha256::digest(format!("{kind} {name}"));
        let number = u128::from_be_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes"));
        self.ids.insert(VmId::from_u128(number).to_string(), name.to_owned());
        number
    }

    /// Registers a short name for an id that the state has assigned.
    pub fn call(&mut self, id: &str, name: &str) {
        self.ids.insert(id.to_owned(), name.to_owned());
    }

    pub fn key(&self, name: &str) -> PublicKey {
        PublicKey(Sha256::digest(format!("key {name}")).into())
    }

    pub fn node(&mut self, name: &str) -> NodeId {
        let id = node_id_of(&self.key(name));
        self.ids.insert(id.to_string(), name.to_owned());
        self.ids.insert(format!("NodeId({})", id.0), format!("NodeId({name})"));
        id
    }

    pub fn now(&self) -> Timestamp {
        Timestamp(self.clock)
    }

    /// The node's current profile; `None` if it is not a member.
    pub fn profile(&mut self, name: &str) -> Option<NodeProfile> {
        let id = self.node(name);
        self.state.nodes.get(&id).map(|node| node.profile.clone())
    }

    /// Runs a script, and returns the output of its lines.
    pub fn run(&mut self, script: &str) -> String {
        let lines: Vec<&str> = script.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let mut out = String::new();
        for text in &lines {
            if lines.len() > 1 {
                out += &format!("> {text}\n");
            }
            out += &self.line(text);
        }

        out
    }

    fn line(&mut self, text: &str) -> String {
        let line = Line::parse(text);
        match line.verb {
            "wait" => {
                self.clock += line.number("ms").expect("wait ms=…");
                String::new()
            }
            "clock-back" => {
                self.clock -= line.number("ms").expect("clock-back ms=…");
                String::new()
            }
            "show" => self.show(),
            "disk-quota" => images::disk_quota(self, &line),
            "show-app" => apps::show(self, &line),
            "show-restore" => versions::show_restore(self, &line),
            "lose-servers" => self.lose_servers(),
            "where" => self.short(residency::holdings(self)),
            "outside" => residency::outside(self),
            "erasures" => approvals::erasures(self),
            "repeat" => self.repeat(&line),
            "keyed" => self.keyed(&line),
            "trace" => resources::trace(self, &line),
            _ => {
                let (command, actor) = words::command(self, &line);
                let actor = line.setting("as").map_or(actor, |name| words::actor(self, name));
                let (result, events) = self.apply(command, actor);
                self.answer(result, events)
            }
        }
    }

    /// Rebuilds the city from its state, on an empty server named `a`.
    fn lose_servers(&mut self) -> String {
        let (city, profile) =
            (self.state.city.clone().expect("a city"), self.profile("a").expect("a node a"));
        let beginning =
            NewBeginning { city, node: self.node("a"), public_key: self.key("a"), profile, now: self.now() };
        self.state = self.state.begin_again(&beginning).expect("the state is consistent");
        String::new()
    }

    /// Applies a command, and checks the invariants that hold for every command.
    pub fn apply(&mut self, command: Command, actor: Actor) -> (Result<(), Rejection>, Vec<Event>) {
        self.clock += 1_000;
        self.requests += 1;
        let request = RequestId::from_u128(self.requests);
        let proposal = Proposal { request, actor, time: self.now(), command };
        self.propose(&proposal)
    }

    fn propose(&mut self, proposal: &Proposal) -> (Result<(), Rejection>, Vec<Event>) {
        let before = self.state.clone();
        let index = self.state.index + 1;
        self.log.push((index, proposal.clone()));

        let applied = self.state.apply(index, proposal);
        if let Err(Rejection::ApprovalNeeded { need }) = &applied.answer.result {
            self.refused_need = Some((**need).clone());
        }

        if self.unchecked {
            return (applied.answer.result, applied.events);
        }

        let holds = invariants::check(&self.state);
        assert_eq!(holds, Ok(()), "after {proposal:?}");
        assert_eq!(applied.answer.index, index);

        if applied.answer.result.is_err() {
            assert!(applied.events.is_empty());
            let mut untouched = self.state.clone();
            untouched.index = before.index;
            untouched.time = before.time;
            untouched.audit_head = before.audit_head;
            untouched.requests = before.requests.clone();
            assert!(untouched == before, "a rejection left a trace: {proposal:?}");
        }

        let mut again = self.state.clone();
        let repeated = again.apply(index + 1, proposal);
        assert_eq!((repeated.answer, repeated.events), (applied.answer.clone(), Vec::new()));

        again.index = self.state.index;
        assert!(again == self.state, "a repeated request changed something: {proposal:?}");

        self.seen.note(&proposal.command, &applied.answer.result);
        (applied.answer.result, applied.events)
    }

    /// Proposes the last request again, with other contents.
    fn repeat(&mut self, line: &Line<'_>) -> String {
        let rest: Vec<&str> = line.subjects.clone();
        let text = rest.join(" ");
        let inner = Line::parse(&text);
        let (command, actor) = words::command(self, &inner);
        let request = RequestId::from_u128(self.requests);
        let index = self.state.index + 1;
        let proposal = Proposal { request, actor, time: self.now(), command };
        self.log.push((index, proposal.clone()));

        let applied = self.state.apply(index, &proposal);
        let first = applied.answer.index;
        let answer = self.answer(applied.answer.result, applied.events);
        format!("applied at {first}, asked again at {index}\n{answer}")
    }

    /// Runs `keyed KEY BODY COMMAND`: a request with an idempotency key. The number BODY stands for its body.
    fn keyed(&mut self, line: &Line<'_>) -> String {
        let [key, body, rest @ ..] = &line.subjects[..] else { panic!("keyed KEY BODY COMMAND") };
        let text = rest.join(" ");
        let inner = Line::parse(&text);
        let (command, actor) = words::command(self, &inner);
        let number = |text: &str| text.parse::<u8>().expect("a small number");
        let mut bytes = [0; 16];
        (bytes[0], bytes[15]) = (number(key), number(body));

        let request = RequestId(uuid::Builder::from_custom_bytes(bytes).into_uuid());
        let proposal = Proposal { request, actor, time: self.now(), command };
        let (result, events) = self.propose(&proposal);
        self.answer(result, events)
    }

    fn answer(&self, result: Result<(), Rejection>, events: Vec<Event>) -> String {
        let mut out = match result {
            Ok(()) => "ok\n".to_owned(),
            Err(rejection) => format!("rejected: {rejection}\n"),
        };

        for event in events {
            let shown = match event.project {
                Some(_) => "",
                None => " (operators)",
            };
            out += &format!("  #{} {}: {}{shown}\n", event.sequence, event.subject, concise(&event.kind));
        }

        self.short(out)
    }

    /// A text with every id replaced by its name in the script.
    pub fn short(&self, text: String) -> String {
        self.ids.iter().fold(text, |text, (id, name)| text.replace(id, name))
    }

    fn show_vms(&self) -> String {
        let mut out = String::new();
        for vm in self.state.compute.vms.values() {
            let place =
                vm.placement.map(|p| format!(" on {} epoch {}", p.node, p.epoch.0)).unwrap_or_default();
            let may_bind = if self.state.may_bind(vm) { ", may be bound" } else { "" };
            let (name, phase, power) = (&vm.spec.name, vm.status.phase, vm.spec.power);
            let generations = format!("generation {}/{}", vm.status.observed_generation, vm.generation);
            let message = vm.status.message.as_deref().map(|m| format!(", {m:?}")).unwrap_or_default();

            let size = self.state.compute.sizes.get(&vm.id);
            let size = size.map(|it| format!(", has {}/{}/{}", it.vcpus, it.memory_mib, it.disk_mib));
            let size = size.unwrap_or_default();
            out +=
                &format!("vm {name} {phase:?}{place}, {power:?}, {generations}{size}{may_bind}{message}\n");
        }
        out
    }

    fn show_storage(&self) -> String {
        let mut out = String::new();
        for ((node, id), disk) in &self.state.storage.disks {
            let leaving = if disk.is_leaving { ", leaving" } else { "" };
            let fault = disk.seen.fault.as_ref().map(|why| format!(", {why}")).unwrap_or_default();
            let promised = self.state.promised_on(*node, *id);
            out += &format!("disk {id} of {node}: {promised} of {}{leaving}{fault}\n", disk.seen.size_mib);
        }

        for (id, status) in &self.state.storage.volumes {
            let copy = |(node, replica): (&NodeId, &Replica)| {
                let disk = replica.disk.map_or_else(String::new, |disk| format!(" on disk {disk}"));
                format!("{node} {}{disk}", if replica.is_in_sync { "in sync" } else { "stale" })
            };

            let copies = status.replicas.iter().map(copy).collect::<Vec<_>>().join(", ");
            let head = status
                .head
                .map_or_else(String::new, |head| format!(", head on {} epoch {}", head.node, head.epoch.0));
            out += &format!("volume {id} {:?} on [{copies}]{head}\n", status.contents);

            if let Some(fill) = status.fill {
                out += &format!("volume {id} is filled up to {}\n", fill.cursor);
            }
        }

        for (id, status) in &self.state.storage.databases {
            let member = |(node, member): (&NodeId, &Member)| {
                let disk = member.disk.map_or_else(String::new, |disk| format!(" on disk {disk}"));
                format!(
                    "{node} {}{:?}{disk}",
                    if member.is_confirmed { "confirmed, " } else { "" },
                    member.phase
                )
            };

            let members = status.members.iter().map(member).collect::<Vec<_>>().join("; ");
            let primary = status.primary.map_or_else(|| "nobody".into(), |primary| primary.to_string());
            out += &format!("database {id} takes writes on {primary}, members [{members}]\n");

            if let (Some(it), Some(database)) =
                (&status.upgrade, self.state.spec_of::<scp_model::database::Database>(*id))
            {
                let version = database.recipe().version;
                out += &format!(
                    "database {id} has version {version}; from {} to {}: {:?}\n",
                    it.from, it.to, it.phase
                );
            }

            if let Some(node) = status.restarting {
                out += &format!("database {id} restarts its member on {node}\n");
            }
        }

        out
    }

    /// Prints the nodes and the placements.
    fn show(&self) -> String {
        let mut out = String::new();
        for node in self.state.nodes.values() {
            let free = self.state.free(node);
            let liveness = if node.is_up() { "up" } else { "down" };
            let cordon = match (node.draining, node.schedulable) {
                (true, _) => ", draining",
                (false, true) => "",
                (false, false) => ", cordoned",
            };
            let (vcpus, memory, disk) = (free.vcpus, free.memory_mib, free.disk_mib);
            out += &format!("node {} {liveness}{cordon}, free {vcpus}/{memory}/{disk}\n", node.profile.name);
        }

        out += &self.show_vms();
        for (subject, labels) in &self.state.tenancy.labels {
            let labels: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
            out += &format!("{subject} is labelled {}\n", labels.join(", "));
        }

        for eviction in self.state.evictions.values() {
            out += &format!(
                "eviction of {} on {} to epoch {}\n",
                eviction.unit, eviction.node, eviction.epoch.0
            );
        }

        out += &self.show_storage();
        for image in self.state.compute.images.values() {
            out += &format!("image {} {:?}\n", image.name, image.replicas);
        }

        for resource in self.state.resources.values() {
            let (kind, spec) = (resource.spec.kind().word(), concise(&resource.spec));
            out += &format!("{kind} {}: {spec}\n", resource.name);
        }

        for (project, usage) in &self.state.derived.usage {
            let size = usage.resources;
            let resources = format!("{}/{}/{}", size.vcpus, size.memory_mib, size.disk_mib);
            let (vms, images, keypairs) = (usage.vms, usage.images, usage.keypairs);
            out +=
                &format!("usage of {project}: {vms} vms {resources}, {images} images, {keypairs} keypairs\n");
        }

        // Sort by name, because the ids are hashes and their order is meaningless.
        let mut lines: Vec<String> = self.short(out).lines().map(str::to_owned).collect();
        lines.sort();
        lines.join("\n") + "\n"
    }
}

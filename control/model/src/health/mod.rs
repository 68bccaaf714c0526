//! The health summary that begins `scpctl status` and `GET /v1/status`: whether the city's services work, what
//! else is wrong, and which failures the city survives. Pure: facts in, text out. A drained node may be off, which is only a warning.
//!
//! ```text
//! the responding node knows no leader ────────────────────────▶ Unavailable
//! a service is down or could not be checked ──────────────────▶ Degraded
//! a node is down or does not answer, a disk is full, VMs wait ▶ Degraded
//! fewer than three voters ────────────────────────────────────▶ Running, not highly available
//! a warning of another kind ──────────────────────────────────▶ Works
//! otherwise ──────────────────────────────────────────────────▶ Healthy
//! ```

pub mod alert;
pub mod impact;
mod services;

pub use self::services::ServiceFacts;

/// The state of a city, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Healthy,
    Warned,
    NotHighlyAvailable,
    Degraded,
    Unavailable,
}

/// Minimum number of voters with which the city survives the loss of any one.
pub const VOTERS_MIN: usize = 3;

/// The inputs of the health summary.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Facts {
    pub services: Vec<ServiceFacts>,
    pub nodes: Vec<NodeFacts>,
    /// Whether the responding node knows of a leader that a majority follows.
    pub has_leader: bool,
    /// VMs that are pending with no feasible node, or are moving to another node.
    pub vms_waiting: usize,
    /// VMs that exited on their own and are not running again.
    pub vms_crashed: usize,
    /// Other failures, in a few words each: `the disk of n2 is full`.
    pub failures: Vec<String>,
    /// Total number of status warnings, including those for problems that other fields also count.
    pub warnings: usize,
    /// The node whose loss would stop the most services; `None` if no single loss would stop any.
    pub weakest: Option<WeakestNode>,
    /// Some volume or database has several replicas, and all of them are on one SAN.
    pub depends_on_san: bool,
    /// Whether the summary may name nodes, which depends on the caller's permissions.
    pub names_shown: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WeakestNode {
    pub name: String,
    /// The services that would stop, such as `database shop`.
    pub stops: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFacts {
    pub name: String,
    pub voter: bool,
    /// How long the node has been down; `None` if the city considers it up.
    pub down_ms: Option<u64>,
    /// Whether this node responds to the node that serves the request.
    pub answers: bool,
    /// Whether the node may be switched off, because it is drained or the city is in maintenance.
    pub may_be_off: bool,
}

impl NodeFacts {
    fn is_up(&self) -> bool {
        self.down_ms.is_none() && self.answers
    }
}

impl Facts {
    fn voters(&self) -> usize {
        self.nodes.iter().filter(|node| node.voter).count()
    }

    fn voters_up(&self) -> usize {
        self.nodes.iter().filter(|node| node.voter && node.is_up()).count()
    }

    fn quorum(&self) -> usize {
        self.voters() / 2 + 1
    }

    /// How many more Raft voters can fail before the city loses its quorum.
    pub fn survives(&self) -> usize {
        self.voters_up().saturating_sub(self.quorum())
    }

    fn down(&self) -> impl Iterator<Item = &NodeFacts> {
        self.nodes.iter().filter(|node| !node.is_up() && !node.may_be_off)
    }

    fn is_degraded(&self) -> bool {
        let has_failures = !self.failures.is_empty() || self.services.iter().any(ServiceFacts::is_degraded);
        self.down().next().is_some() || self.vms_waiting > 0 || self.vms_crashed > 0 || has_failures
    }

    pub fn health(&self) -> Health {
        // Check `has_leader` as well as the number of voters that are up. Without a quorum no node can be
        // marked down, so the count alone can miss the loss.
        let voters_counted = self.nodes.iter().filter(|node| node.voter && node.down_ms.is_none()).count();
        if !self.has_leader || voters_counted < self.quorum() {
            Health::Unavailable
        } else if self.is_degraded() {
            Health::Degraded
        } else if self.voters() < VOTERS_MIN {
            Health::NotHighlyAvailable
        } else if self.warnings > 0 {
            Health::Warned
        } else {
            Health::Healthy
        }
    }
}

/// Summarises the city's health in one sentence.
pub fn sentence(facts: &Facts) -> String {
    let problems = services::problems(&facts.services);
    let working = maintenance(facts) + &services::summary(&facts.services);

    // Unless the city is degraded, `problems` lists only services that an older release cannot probe.
    let services =
        if problems.is_empty() { working.clone() } else { format!("{}. {working}", problems.join(", ")) };
    match facts.health() {
        Health::Healthy => format!("Healthy. {services}{}. {}.", survival(facts), members(facts)),
        Health::Warned => {
            let verb = if problems.is_empty() { "Works" } else { "Upgrading" };
            let warnings = count(facts.warnings, "warning");
            format!("{verb}, with {warnings}. {services}{}. {}.", survival(facts), members(facts))
        }
        // The city has too few Raft voters but enough servers, which are promoted automatically within seconds.
        Health::NotHighlyAvailable if facts.nodes.len() >= VOTERS_MIN => format!(
            "{services}Running, not highly available yet ({} of {VOTERS_MIN} voters): the other nodes are catching up.",
            facts.voters()
        ),
        Health::NotHighlyAvailable => {
            let has = facts.nodes.len();
            let servers = if has + 1 == VOTERS_MIN { "one server" } else { "two servers" };
            format!("{services}Running, NOT highly available ({has} of {VOTERS_MIN}). Add {servers}.")
        }
        Health::Degraded => format!("Degraded: {}. {working}{}.", troubles(facts), survival(facts)),
        Health::Unavailable => unavailable(facts, &problems, &working),
    }
}

/// Names the nodes that are off for maintenance, in a sentence that is followed by a space.
fn maintenance(facts: &Facts) -> String {
    let off = facts.nodes.iter().filter(|node| node.may_be_off && !node.is_up());
    let names: Vec<&str> = off.map(|node| node.name.as_str()).collect();
    let verb = match names.len() {
        0 => return String::new(),
        1 => "is",
        _ => "are",
    };

    let is_named = facts.names_shown && names.len() <= NAMED_MAX;
    let nodes = if is_named { names.join(", ") } else { count(names.len(), "node") };
    format!("{nodes} {verb} off for maintenance. ")
}

fn members(facts: &Facts) -> String {
    format!("{}, {}", count(facts.nodes.len(), "node"), count(facts.voters(), "voter"))
}

/// Only the loss of a single node is rehearsed, so no more is promised, even if the quorum would allow it.
fn survival(facts: &Facts) -> String {
    let except = if facts.depends_on_san { ", but not the loss of a SAN" } else { "" };
    match (facts.survives(), &facts.weakest) {
        (0, _) if facts.voters() < VOTERS_MIN => "Not highly available".into(),
        (0, _) => "Losing one more node would lose the quorum".into(),
        (_, None) => format!("Survives any 1 node{except}"),
        (_, Some(WeakestNode { name, stops })) => {
            let node = if facts.names_shown { name } else { "a node" };
            let (named, more) = folded(stops, NAMED_MAX);
            let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
            format!("Losing {node} would stop {}{more}", named.join(", "))
        }
    }
}

/// Maximum number of nodes or services that the summary names. The text printed below it has more.
const NAMED_MAX: usize = 3;

fn troubles(facts: &Facts) -> String {
    let mut parts = services::problems(&facts.services);
    let down: Vec<_> = facts.down().collect();
    if down.len() > NAMED_MAX || (!facts.names_shown && !down.is_empty()) {
        let verb = if down.len() == 1 { "is" } else { "are" };
        parts.push(format!("{} of {} {verb} down", down.len(), count(facts.nodes.len(), "node")));
    } else {
        parts.extend(down.iter().map(|node| match node.down_ms {
            Some(ms) => format!("{} is down (for {})", node.name, duration_ms(ms)),
            None => format!("{} does not answer", node.name),
        }));
    }

    if facts.vms_waiting > 0 {
        parts.push(format!("{} waiting", count(facts.vms_waiting, "VM")));
    }
    if facts.vms_crashed > 0 {
        parts.push(format!("{} crashed", count(facts.vms_crashed, "VM")));
    }

    match facts.failures.as_slice() {
        [] => {}
        failures if facts.names_shown => parts.extend(failures.iter().take(NAMED_MAX).cloned()),
        failures => parts.push(count(failures.len(), "failure")),
    }

    parts.join(", ")
}

fn unavailable(facts: &Facts, problems: &[String], working: &str) -> String {
    let up = facts.voters_up();
    let all = facts.voters();
    let needed = facts.quorum();
    let cause = if up >= needed {
        "this node reaches no leader (an election is in progress, or the node is cut off)".to_owned()
    } else {
        format!("{up} of {all} voters up, {needed} needed for a quorum")
    };
    format!("Unavailable: {}. {working}Changes and failovers wait.", [problems, &[cause]].concat().join(", "))
}

/// Formats a duration: `0.4 s`, `12 s`, `3 min`, `5 h`, `2 d`.
pub fn duration_ms(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0 => format!("0.{} s", ms / 100),
        1..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Formats a count with the right form of the noun: `1 VM`, `2 VMs`.
pub fn count(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

/// The items that a list names, and the others. A single remaining item is named too, because "and 1 more" is no shorter.
fn folded<T>(items: &[T], named_max: usize) -> (&[T], &[T]) {
    items.split_at(if items.len() > named_max + 1 { named_max } else { items.len() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a city from letters: `v` voter, `l` learner, `x` unresponsive voter, `d` drained voter; upper case: down for 12 s.
    fn city(nodes: &str) -> Facts {
        let nodes = nodes.char_indices().map(|(at, kind)| NodeFacts {
            name: format!("n{}", at + 1),
            voter: !kind.eq_ignore_ascii_case(&'l'),
            down_ms: kind.is_ascii_uppercase().then_some(12_000),
            answers: kind != 'x',
            may_be_off: kind.eq_ignore_ascii_case(&'d'),
        });
        Facts { nodes: nodes.collect(), has_leader: true, names_shown: true, ..Facts::default() }
    }

    #[test]
    fn the_sentence_is_honest_about_what_the_city_survives() {
        let leaderless = Facts { has_leader: false, ..city("vvv") };
        let waiting = Facts { vms_waiting: 1, ..city("vVv") };
        let crashed = Facts { vms_waiting: 2, vms_crashed: 1, ..city("vvv") };
        let warned = Facts { warnings: 2, ..city("vvv") };
        let warned_alone = Facts { warnings: 2, ..city("v") };
        let to_a_tenant = Facts { names_shown: false, ..city("vVv") };
        let pending_alone = Facts { vms_waiting: 1, ..city("v") };

        let full = Facts { failures: vec!["the disk of n2 is full".into()], ..city("vvv") };
        let full_to_a_tenant = Facts { names_shown: false, ..full.clone() };
        let on_san = Facts { warnings: 1, depends_on_san: true, ..city("vvv") };
        assert!(sentence(&on_san).contains("Survives any 1 node, but not the loss of a SAN."));

        let table = [
            (full, "Degraded: the disk of n2 is full. Survives any 1 node."),
            (full_to_a_tenant, "Degraded: 1 failure. Survives any 1 node."),
            (city("vxv"), "Degraded: n2 does not answer. Losing one more node would lose the quorum."),
            (
                Facts { has_leader: false, ..city("vxx") },
                "Unavailable: 1 of 3 voters up, 2 needed for a quorum. Changes and failovers wait.",
            ),
            (city("v"), "Running, NOT highly available (1 of 3). Add two servers."),
            (city("vl"), "Running, NOT highly available (2 of 3). Add one server."),
            (city("vv"), "Running, NOT highly available (2 of 3). Add one server."),
            (
                city("vll"),
                "Running, not highly available yet (1 of 3 voters): the other nodes are catching up.",
            ),
            (city("vvv"), "Healthy. Survives any 1 node. 3 nodes, 3 voters."),
            (city("vvvl"), "Healthy. Survives any 1 node. 4 nodes, 3 voters."),
            (city("vvvvvll"), "Healthy. Survives any 1 node. 7 nodes, 5 voters."),
            (city("vVv"), "Degraded: n2 is down (for 12 s). Losing one more node would lose the quorum."),
            (
                waiting,
                "Degraded: n2 is down (for 12 s), 1 VM waiting. Losing one more node would lose the quorum.",
            ),
            (city("vvvL"), "Degraded: n4 is down (for 12 s). Survives any 1 node."),
            (crashed, "Degraded: 2 VMs waiting, 1 VM crashed. Survives any 1 node."),
            (warned, "Works, with 2 warnings. Survives any 1 node. 3 nodes, 3 voters."),
            (warned_alone, "Running, NOT highly available (1 of 3). Add two servers."),
            (to_a_tenant, "Degraded: 1 of 3 nodes is down. Losing one more node would lose the quorum."),
            (pending_alone, "Degraded: 1 VM waiting. Not highly available."),
            (city("vvvvvLLLL"), "Degraded: 4 of 9 nodes are down. Survives any 1 node."),
            (
                city("vVV"),
                "Unavailable: 1 of 3 voters up, 2 needed for a quorum. Changes and failovers wait.",
            ),
            (city("vV"), "Unavailable: 1 of 2 voters up, 2 needed for a quorum. Changes and failovers wait."),
            (
                leaderless,
                "Unavailable: this node reaches no leader (an election is in progress, or the node is cut off). Changes and failovers wait.",
            ),
        ];

        for (facts, expected) in table {
            assert_eq!(sentence(&facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn a_drained_node_that_is_off_is_no_failure_but_counts_against_the_quorum() {
        let said = |nodes| sentence(&Facts { warnings: 1, ..city(nodes) });
        assert_eq!(said("dvv"), "Works, with 1 warning. Survives any 1 node. 3 nodes, 3 voters.");
        assert_eq!(
            said("Dvv"),
            "Works, with 1 warning. n1 is off for maintenance. Losing one more node would lose the quorum. 3 nodes, 3 voters."
        );
        assert_eq!(
            said("DVvvv"),
            "Degraded: n2 is down (for 12 s). n1 is off for maintenance. Losing one more node would lose the quorum."
        );
        assert!(said("DVv").starts_with("Unavailable: 1 of 3 voters up, 2 needed for a quorum. n1 is off"));

        let to_a_tenant = Facts { names_shown: false, ..city("Dvv") };
        assert_eq!(maintenance(&to_a_tenant), "1 node is off for maintenance. ");
    }

    #[test]
    fn services_come_before_redundancy() {
        use crate::verdict::{ServiceKind, ServiceState};

        let service =
            |kind, state| ServiceFacts { kind, state, name: Some("shop".into()), needs_upgrade: false };
        let app = |state| service(ServiceKind::Application, state);
        for (nodes, app, warnings, expected) in [
            (
                "vvv",
                app(ServiceState::Working),
                0,
                "Healthy. 4 applications and 1 VM work. Survives any 1 node.",
            ),
            (
                "vvv",
                app(ServiceState::Starting),
                0,
                "Healthy. 3 applications and 1 VM work. 1 application is starting.",
            ),
            (
                "vvv",
                app(ServiceState::Paused),
                0,
                "Healthy. 3 applications and 1 VM work. 1 application is paused (shop).",
            ),
            (
                "v",
                app(ServiceState::Working),
                0,
                "4 applications and 1 VM work. Running, NOT highly available",
            ),
            (
                "vVv",
                app(ServiceState::Down),
                2,
                "Degraded: 1 of 4 applications is down (shop), n2 is down (for 12 s). 3 applications and",
            ),
            ("vvv", app(ServiceState::Degraded), 1, "Degraded: 1 of 4 applications is partly down (shop)."),
            (
                "vvv",
                app(ServiceState::Maintenance),
                1,
                "Degraded: 1 of 4 applications is in maintenance (shop).",
            ),
            (
                "vvv",
                app(ServiceState::Unchecked),
                1,
                "Degraded: 1 of 4 applications could not be checked (shop).",
            ),
            (
                "vvv",
                ServiceFacts { needs_upgrade: true, ..app(ServiceState::Unchecked) },
                1,
                "Upgrading, with 1 warning. 1 of 4 applications could",
            ),
            (
                "vVV",
                ServiceFacts { name: None, ..app(ServiceState::Down) },
                3,
                "Unavailable: 1 of 4 applications is down, 1 of 3 voters up,",
            ),
        ] {
            let mut services = vec![service(ServiceKind::Application, ServiceState::Working); 3];
            services.extend([service(ServiceKind::Vm, ServiceState::Working), app]);
            let found = sentence(&Facts { services, warnings, ..city(nodes) });
            assert!(found.starts_with(expected), "{found}");
        }
    }

    #[test]
    fn the_city_survives_no_more_than_its_services() {
        let with = |stops: &[&str]| {
            let stops = stops.iter().map(ToString::to_string).collect();
            Facts { weakest: Some(WeakestNode { name: "n2".into(), stops }), ..city("vvvvv") }
        };
        assert_eq!(survival(&with(&["database a"])), "Losing n2 would stop database a");
        assert_eq!(survival(&with(&["VM a"; 5])), "Losing n2 would stop VM a, VM a, VM a and 2 more");
        assert_eq!(survival(&with(&["VM a"; 4])), "Losing n2 would stop VM a, VM a, VM a, VM a");

        let to_a_tenant = Facts { names_shown: false, ..with(&["database a"]) };
        assert_eq!(survival(&to_a_tenant), "Losing a node would stop database a");
    }

    #[test]
    fn durations_read_naturally() {
        for (given, expected) in [
            (0, "0.0 s"),
            (450, "0.4 s"),
            (12_000, "12 s"),
            (180_000, "3 min"),
            (7_200_000, "2 h"),
            (200_000_000, "2 d"),
        ] {
            assert_eq!(duration_ms(given), expected);
        }
    }
}

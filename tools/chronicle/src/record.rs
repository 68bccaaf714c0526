//! The record of a run: timestamped facts, with no derived data.

/// Microseconds since the run began.
pub type Micros = u64;

/// The record of one run.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// One-line description of the run.
    pub title: String,
    /// Further details, in display order: seed, options, digest, counts.
    pub facts: Vec<(String, String)>,
    /// The commands that reproduce the run.
    pub again: Vec<String>,
    /// Node names, in display order. Other fields refer to nodes by their index here.
    pub nodes: Vec<String>,
    /// Maps the ids that may appear in a violation's message to human-readable names.
    pub names: Vec<(String, String)>,
    /// The events, in any order; [`Record::finish`] sorts them.
    pub events: Vec<Event>,
    pub operations: Vec<Operation>,
    pub verdict: Verdict,
    pub end: Micros,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub at: Micros,
    pub what: What,
}

/// How the run ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Verdict {
    /// The run did not finish, because its runner failed.
    #[default]
    None,
    Good,
    /// The run failed with these violations.
    Broken(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum What {
    /// A message about a node, or about the whole city if no node is named.
    Said {
        node: Option<usize>,
        text: String,
    },
    /// The start of a phase of the run.
    Phase {
        text: String,
    },
    /// A fault starts. It ends any earlier fault of the same kind on the same node.
    FaultBegan {
        fault: Fault,
        node: usize,
        /// When the fault ends by itself, if it does.
        until: Option<Micros>,
        text: String,
    },
    FaultEnded {
        fault: Fault,
        node: usize,
    },
    /// The node's Raft role from now on.
    Standing {
        node: usize,
        role: Role,
        term: u64,
    },
    /// The node has applied the log up to this index.
    Applied {
        node: usize,
        index: u64,
    },
    /// The city gave a VM to a node.
    Granted {
        node: usize,
        vm: String,
        epoch: u64,
    },
    GrantEnded {
        node: usize,
        vm: String,
        epoch: u64,
    },
    /// The VM runs on the node, as observed on the server and regardless of the city's state.
    Started {
        node: usize,
        vm: String,
        epoch: u64,
    },
    Stopped {
        node: usize,
        vm: String,
        epoch: u64,
    },
}

/// A client's request to one node, which ends with the response or when the client gives up on that node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    pub client: String,
    /// The node that received the request, if known.
    pub node: Option<usize>,
    pub begun: Micros,
    /// When the response arrived; `None` if none did.
    pub ended: Option<Micros>,
    pub what: String,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    Ok,
    /// The request was refused with a reason.
    Refused,
    /// No response arrived, so the request may or may not have taken effect.
    Unknown,
    Failed,
}

impl Outcome {
    pub const ALL: [Self; 4] = [Self::Ok, Self::Refused, Self::Unknown, Self::Failed];

    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Refused => "refused",
            Self::Unknown => "unanswered",
            Self::Failed => "failed",
        }
    }
}

/// A node's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Learner,
    Follower,
    Candidate,
    Leader,
    /// The node's process runs, but does not take part in Raft.
    Out,
}

impl Role {
    pub fn word(self) -> &'static str {
        match self {
            Self::Learner => "learns",
            Self::Follower => "follows",
            Self::Candidate => "asks for votes",
            Self::Leader => "leads",
            Self::Out => "takes no part",
        }
    }
}

/// A fault of a node or of its links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    Crash,
    Power,
    Pause,
    Partition,
    OneWay,
    Slow,
    Lossy,
    Clock,
    DiskFull,
    DiskStall,
    Damage,
    Hypervisor,
}

impl Fault {
    pub const ALL: [Self; 12] = [
        Self::Crash,
        Self::Power,
        Self::Pause,
        Self::Partition,
        Self::OneWay,
        Self::Slow,
        Self::Lossy,
        Self::Clock,
        Self::DiskFull,
        Self::DiskStall,
        Self::Damage,
        Self::Hypervisor,
    ];

    /// The fault's name in the legend.
    pub fn word(self) -> &'static str {
        match self {
            Self::Crash => "process killed",
            Self::Power => "power cut",
            Self::Pause => "stands still",
            Self::Partition => "partitioned",
            Self::OneWay => "cut one way",
            Self::Slow => "slow link",
            Self::Lossy => "lossy link",
            Self::Clock => "clock wrong",
            Self::DiskFull => "disk full",
            Self::DiskStall => "slow disk",
            Self::Damage => "file damaged",
            Self::Hypervisor => "hypervisor fails",
        }
    }

    /// The fault's symbol in the text report.
    pub fn symbol(self) -> char {
        match self {
            Self::Crash => 'x',
            Self::Power => '#',
            Self::Pause => '=',
            Self::Partition => '/',
            Self::OneWay => '>',
            Self::Slow => '~',
            Self::Lossy => '%',
            Self::Clock => '@',
            Self::DiskFull => 'F',
            Self::DiskStall => 'S',
            Self::Damage => 'D',
            Self::Hypervisor => 'H',
        }
    }

    /// Whether the fault halts the node.
    pub fn is_still(self) -> bool {
        self.ends_process() || self == Self::Pause
    }

    /// Whether the fault ends the node's process.
    pub fn ends_process(self) -> bool {
        matches!(self, Self::Crash | Self::Power)
    }
}

impl Record {
    pub fn push(&mut self, at: Micros, what: What) {
        self.events.push(Event { at, what });
    }

    /// Sorts the record. Nothing may be added afterwards.
    pub fn finish(&mut self) {
        self.events.sort_by_key(|event| event.at);
        self.operations.sort_by_key(|operation| operation.begun);
        let last = self.events.last().map_or(0, |event| event.at);
        let answered = self.operations.iter().filter_map(|operation| operation.ended).max().unwrap_or(0);
        self.end = self.end.max(last).max(answered);
    }

    /// A text with the ids in it replaced by the names that people know.
    pub fn named(&self, text: &str) -> String {
        let known = self.names.iter().filter(|(id, _)| text.contains(id.as_str()));
        known.fold(text.to_string(), |text, (id, name)| text.replace(id.as_str(), name))
    }
}

/// Formats a time as seconds, with millisecond precision.
pub fn seconds(at: Micros) -> String {
    format!("{}.{:03}", at / 1_000_000, at / 1000 % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_become_names() {
        let names = vec![("00ff".into(), "n1".into()), ("u-7".into(), "vm-7".into())];
        let record = Record { names, ..Record::default() };
        assert_eq!(record.named("VM u-7 runs on 00ff"), "VM vm-7 runs on n1");
    }

    #[test]
    fn each_fault_has_a_symbol_of_its_own() {
        let mut symbols = Fault::ALL.map(Fault::symbol);
        symbols.sort_unstable();
        assert!(symbols.windows(2).all(|pair| pair[0] != pair[1]), "{symbols:?}");
    }
}

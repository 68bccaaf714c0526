//! The keywords of a scenario: faults, targets and directions.

use serde::Deserialize;

/// A fault, or an operator's action on the city.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    Kill,
    Terminate,
    Pause,
    PowerCut,
    Unplug,
    Cut,
    Lose,
    Delay,
    FillDisk,
    Corrupt,
    SlowDisk,
    Freeze,
    Clock,
    Join,
    Leave,
    PutBack,
    Clone,
    Cordon,
    Uncordon,
    RestartVms,
    Upgrade,
    Downgrade,
    Renumber,
    LoseForGood,
    Crash,
    Hang,
    Drain,
    Reinstall,
    FillDatabase,
    DamageReplica,
}

impl Fault {
    /// The fault's keyword in a scenario file.
    pub fn word(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Terminate => "terminate",
            Self::Pause => "pause",
            Self::PowerCut => "power_cut",
            Self::Unplug => "unplug",
            Self::Cut => "cut",
            Self::Lose => "lose",
            Self::Delay => "delay",
            Self::FillDisk => "fill_disk",
            Self::Corrupt => "corrupt",
            Self::SlowDisk => "slow_disk",
            Self::Freeze => "freeze",
            Self::Clock => "clock",
            Self::Join => "join",
            Self::Leave => "leave",
            Self::PutBack => "put_back",
            Self::Clone => "clone",
            Self::Cordon => "cordon",
            Self::Uncordon => "uncordon",
            Self::RestartVms => "restart_vms",
            Self::Upgrade => "upgrade",
            Self::Downgrade => "downgrade",
            Self::Renumber => "renumber",
            Self::LoseForGood => "lose_for_good",
            Self::Crash => "crash",
            Self::Hang => "hang",
            Self::Drain => "drain",
            Self::Reinstall => "reinstall",
            Self::FillDatabase => "fill_database",
            Self::DamageReplica => "damage_replica",
        }
    }

    /// Whether the fault is never reverted.
    pub fn is_final(self) -> bool {
        match self {
            Self::Clock
            | Self::Join
            | Self::Leave
            | Self::Cordon
            | Self::Uncordon
            | Self::RestartVms
            | Self::Upgrade
            | Self::Renumber
            | Self::LoseForGood
            | Self::Crash
            | Self::DamageReplica
            | Self::Reinstall => true,
            Self::Kill
            | Self::Terminate
            | Self::Pause
            | Self::PowerCut
            | Self::Unplug
            | Self::Cut
            | Self::Lose
            | Self::Delay
            | Self::FillDisk
            | Self::Corrupt
            | Self::SlowDisk
            | Self::Freeze
            | Self::PutBack
            | Self::Clone
            | Self::Downgrade
            | Self::Hang
            | Self::Drain
            | Self::FillDatabase => false,
        }
    }
}

/// The servers that a fault affects, resolved when the step starts.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub enum Target {
    Leader,
    /// A random node other than the leader.
    Follower,
    /// A random node.
    Random,
    /// All nodes at the same time.
    All,
    /// More than half of the nodes at once, the leader among them.
    Majority,
    /// The node that runs the first VM.
    VmNode,
    /// A node with a replica of the first VM's disk, but not the VM.
    CopyNode,
    /// The node of the database's primary.
    Primary,
    /// The node of one of the database's two standbys.
    Standby,
    /// The primary's node and the leader together; if they are one server, that server and another.
    PrimaryAndLeader,
    /// The host that runs the test clients. Used as a step's `peers`, to cut a server off from the clients.
    Clients,
    /// All nodes, one after the other.
    Each,
    /// The server of this name: n1, n2, …
    Named(String),
}

impl From<String> for Target {
    fn from(word: String) -> Self {
        match word.as_str() {
            "leader" => Self::Leader,
            "follower" => Self::Follower,
            "random" => Self::Random,
            "all" => Self::All,
            "majority" => Self::Majority,
            "vm_node" => Self::VmNode,
            "copy_node" => Self::CopyNode,
            "primary" => Self::Primary,
            "standby" => Self::Standby,
            "primary_and_leader" => Self::PrimaryAndLeader,
            "clients" => Self::Clients,
            "each" => Self::Each,
            _ => Self::Named(word),
        }
    }
}

/// How a replica loses data while its server is off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Damage {
    /// The server's data directory is restored from a backup.
    Restore,
    /// Only the directory of volumes is restored.
    RestoreVolumes,
    Delete,
    Truncate,
}

/// The direction of the affected packets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Way {
    #[default]
    Both,
    /// Packets to the target.
    In,
    /// Packets from the target.
    Out,
}

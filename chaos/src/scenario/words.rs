//! The keywords of a scenario: faults, targets and directions.

use serde::Deserialize;

/// What goes wrong, or is done to the city.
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
    /// As the scenario writes it.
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

    /// Whether there is nothing to take back.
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

/// Whom it meets: found out when the step begins.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub enum Target {
    Leader,
    /// A node that does not lead, by chance.
    Follower,
    /// Any node, by chance.
    Random,
    /// All at once.
    All,
    /// More than half of the nodes at once, the leader among them.
    Majority,
    /// The one that runs the first VM.
    VmNode,
    /// Another one that has a copy of its disk.
    CopyNode,
    /// The one that takes the database's writes.
    Primary,
    /// One of the two others.
    Standby,
    /// The primary's and the leader at once; where they are one server, it and another.
    PrimaryAndLeader,
    /// Of a cut, as `peers`: where clients are.
    Clients,
    /// All, one after the other.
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
    /// Only its directory of volumes is.
    RestoreVolumes,
    Delete,
    Truncate,
}

/// Which packets of the target's links.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Way {
    #[default]
    Both,
    /// Those that it would receive.
    In,
    /// Those that it sends.
    Out,
}

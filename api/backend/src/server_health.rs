//! Problems that a server finds in itself and gossips.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

/// Gossiped as JSON; a node ignores the variants of a later release. Gossip has little room, so the most urgent come first.
///
/// A `disk` is an added disk by [`crate::LiveNode::short`], or `None` for the system disk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerProblem {
    HungDisk {
        disk: Option<u32>,
    },
    ForwardingBlocked {
        chain: String,
    },
    ResolverBlocked {
        chain: String,
    },
    TunnelBlocked {
        from: IpAddr,
        chain: Option<String>,
    },
    TunnelMtu {
        from: IpAddr,
    },
    SmartFailing {
        device: String,
        device_type: String,
    },
    RaidDegraded {
        array: String,
    },
    BondDegraded {
        bond: String,
        member: String,
    },
    SlowDisk {
        disk: Option<u32>,
        sync_ms: u64,
    },
    /// Unplanned leader changes in the last ten minutes.
    FrequentElections {
        count: usize,
    },
    /// VMs run under software emulation because KVM does not work, and not because emulation was configured.
    Emulation,
    /// A rebuilt city leaves floating IPs to another machine. `first` is the lowest of them.
    AddressesDeferred {
        first: Ipv4Addr,
        count: usize,
    },
}

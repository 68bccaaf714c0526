//! `scpd`: makes one program of all parts that run on a server.
//!
//! | folder | job |
//! |---|---|
//! | `startup/` | Starts the server: its configuration, its drivers, and the tasks of a city member. |
//! | `identity/` | How a server becomes a member of a city, proves that it is one, obtains its keys, and leaves. |
//! | `consensus/` | Connects the state to Raft: writes, reads, the leader's loops, and recovery after the loss of quorum. |
//! | `peers/` | Requests between the nodes of a city, and what each node knows about the others. |
//! | `listeners/` | Serves the API on HTTPS and on the local socket, and gives the API access to the city. |
//! | `workloads/` | Runs what is placed on this node: VMs, images, networks, volumes, databases and applications. |
//! | `federation/` | Treaties and links with other cities, and backups there. |
//! | `backups/` | Saves the city to its backup targets, maintains them, and reads them for restores. |
//! | `alerts/` | Sends the warnings of `status` by mail and webhook. |
//! | `outbound/` | The outbound proxy, and the client of the mail relay. |
//! | `audit/` | Writes and verifies this node's audit log. |
//! | `server_health/` | Checks the server's disks and hardware. |
//! | `history/` | Samples the load of the server and its workloads, and keeps a week of it. |
//!
//! The state, the scheduler and the agent (`control/`) decide what is to be done. Each module is exported at the root of
//! the crate, and code names it by that path.

pub mod alerts;
pub mod audit;
pub mod backups;
mod consensus;
mod federation;
pub mod history;
mod identity;
mod listeners;
mod outbound;
mod peers;
mod server_health;
mod startup;
mod workloads;

pub use consensus::{
    backup, city_clock, freshness, full_disks, leader, machine, membership, network, outage,
    proposal_batcher, proposer, recovery,
};
pub use federation::{cities, treaty, vault};
pub use identity::{
    admit, birthplace, encryption, init_city, issuer, leave, log_owner, removal, renewal, second_server,
    secrets,
};
pub use listeners::{cluster_access, local, serve};
pub use peers::{contacts, facts, finder, follow, live, profile, server_checks, service, wire};
pub use startup::{addresses, config, core, daemon, member, private_files, release, server, services};
pub use workloads::{
    agent_loop, apps, chunks, databases, metadata, networks, probes, reboot, scrub, shutdown, vm_capture,
    volume_backups, volume_capture,
};

use identity::{erase, succession};
use listeners::cluster_errors;
use workloads::{database_certificates, disks, firmware, jobs, leftovers, snapshots, upgrade, volumes};

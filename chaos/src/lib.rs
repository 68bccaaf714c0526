//! Chaos tests: real `scpd` processes in namespaces, real faults, and a check of what clients saw.
//!
//! ```text
//! SCENARIO.toml ─▶ servers (scp-servers), a city of real scpd      clients on the servers' network, HTTPS
//!                     │ steps: inject, hold and revert a fault        │ writes, reads, creations
//!                     ▼                                               ▼
//!                  all reverted, city healthy ─────────────────▶ history + each node's final state
//!                                                                     │
//!                          registers linearizable, creations exist once, nodes equal ─▶ verdict, measurements
//! ```
//!
//! # The verdict
//! - Each register (a project's `quota.vms`) is linearizable over all nodes, by the checker of `sim/`.
//! - Every acknowledged creation is on every node once; an unanswered creation at most once.
//! - All nodes end healthy, at the same applied index, with the same state.
//! - After each fault that is waited for, and at the end, the city is healthy within 90 s and accepts changes.
//! - Each acknowledged database row exists once at the end, and no row exists twice. Every response to a client includes the
//!   rows that were acknowledged before its request.
//! - With `records = true` the first guest writes to its disk continuously. Every replica ends with every acknowledged record,
//!   and with no record that a guest wrote after it was replaced.
//! - Each VM ends running, once, on the node that the city reports. No VM ever runs on two servers with one epoch.
//! - No node returns to a term lower than one in which it led, even after a restart.
//! - No request is refused unless the scenario explains it (a 4xx is a violation).
//!
//! Durations are measured and reported, but not checked: the machine may be busy.
//!
//! # A scenario
//! ```toml
//! name = "leader-kill"            # same as the file name
//! about = "One sentence."
//!
//! [city]                          # all optional
//! nodes = 3                       # initial members of the city: n1, n2, …
//! spare = 0                       # further servers, for join
//! vms = 0                         # real virtual machines: v1, v2, …
//! database = "postgres"           # or "mysql": a real database with three members, and a client that writes rows
//! disk_mib = 96                   # each data directory is a tmpfs of this size
//! released = false                # all servers start with the released `scpd`
//! encrypted = false               # data is encrypted; after each step all servers are unlocked and hold a share
//!
//! [load]                          # all optional
//! registers = 2                   # at a time; each lives for 10 s
//! writers = 2                     # per register
//! readers = 2
//! creators = 2
//! ballast = 0                     # clients that only grow the log, with keypairs of 8 KiB
//! pace_ms = 50                    # each client's pause between a response and the next request
//!
//! [[step]]                        # in order
//! fault = "kill"                  # see below
//! target = "leader"               # leader, follower, random, all, majority, vm_node, primary, each, … or a server's name
//! after_ms = 1000                 # pause before the step
//! for_ms = 0                      # the fault is reverted after this time
//! repeat = 1                      # each repetition chooses its target again
//! settle = true                   # the city must be healthy before the next step
//! vms_back_ms = 5000              # a VM must be started elsewhere within this time
//! unavailable_ms_max = 5000       # a longer outage is a violation; if unset, the outage is only measured
//! vms_stay = false                # the step must not restart any VM
//! repeat_short = 1                # replaces repeat in a short run; also for_ms_short
//! ```
//!
//! | fault | how it is injected | how it is reverted |
//! |---|---|---|
//! | `kill` | SIGKILL for `scpd` | started again |
//! | `terminate` | SIGTERM for `scpd` | started again |
//! | `pause` | SIGSTOP for `scpd` | SIGCONT |
//! | `freeze` | SIGSTOP for everything on the server, VMs too | SIGCONT |
//! | `power_cut` | SIGKILL for everything on the server, `/run` lost; for `scpd`, `scpd_first_ms` earlier | powered on again |
//! | `put_back` | the data directory is backed up; with `without_others` another node is off from then on | the backup is restored; with `without_others`, while the only other running node is the one that was off |
//! | `clone` | a node's disk is copied to this spare server and started there | emptied |
//! | `unplug` | all traffic is cut, including clients' | plugged in |
//! | `cut` | packets of the links to `peers` dropped, `way` = `both`, `in` or `out` | rules removed |
//! | `lose` | the same, for a random `percent` of the packets | rules removed |
//! | `delay` | the same packets are held for `delay_ms` plus a random time up to `jitter_ms`, which reorders them | held packets are released |
//! | `fill_disk` | a file takes all free space (needs `disk_mib`) | file removed |
//! | `fill_database` | the same on the disks of database members | file removed |
//! | `crash` | SIGKILL for each `process` of a kind: `head`, `gate`, `copy`, `proxy`, `engine`, `dnsmasq` or `sandbox` | |
//! | `hang` | SIGSTOP for those processes; with `replaced_within_ms` the platform must replace them | SIGCONT |
//! | `damage_replica` | while the server is off, the first VM's replica gets the `damage`: `restore`, `restore_volumes`, `delete` or `truncate`; with `without_others` the other replica's server is off too, and the guest has to wait. After the resync that other server loses power. Of a `standby`: its member gets `restore` or `truncate`, the primary is off too, and the third member lags | |
//! | `drain` | the primary's node is drained; clients that connect for each transaction must see no error | uncordoned |
//! | `reinstall` | the `scpd` binary is replaced and restarted; heads, gates and proxies must be replaced | |
//! | `slow_disk` | `scpd` may write `writes_per_s` times a second | limit removed |
//! | `corrupt` | stopped, a byte of `file` flipped, started | if it refused to start: removed from the city, emptied, joined again |
//! | `clock` | the wall clock is `shift_s` seconds ahead from then on (0: correct again); with target all, the clients' too | |
//! | `join`, `leave` | a server joins or leaves the city | |
//! | `cordon`, `uncordon` | a node accepts no new VMs, or accepts them again | |
//! | `restart_vms` | the server's VMs are stopped gracefully and started again; disks that an earlier release stored on one server then have replicas | |
//! | `upgrade` | the current `scpd` replaces the released one | |
//! | `renumber` | all servers get new addresses, and are given the first server's address | |
//! | `lose_for_good` | a majority is lost with its disks, one server after the other; a survivor continues, and new servers join | |
//! | `downgrade` | the released `scpd` replaces the current one | upgraded again |
//!
//! `each` targets all nodes in turn, `majority` more than half at the same time, including the leader.
//! `primary_and_leader` targets the servers of both or, if that is one server, it and another.
//! `standby` is a server with a database member that is not the primary.
//! `copy_node` has a replica of the first VM's disk, but not the VM. A `power_cut` of the primary may have a `replica_behind_ms`.
//! `peers` is also a target, or `clients`; the default is every node that is not itself targeted.
//! A `power_cut` may also have a `shift_s`: the clock offset after the server is on again. A restart storm
//! is a `kill` with `repeat`, a short `for_ms` and `settle = false`. Unknown fields are refused.
//!
//! # Assumptions
//! Root, namespaces, nftables. However this program ends, its servers are cleaned up (see `scp_servers`).
//!
//! # Caveats: what is not tested here
//! - Clock drift, disks that lose unsynced writes, and duplicated packets: all servers share one kernel and one page cache. A
//!   power cut therefore loses no written data. `sim/` tests all of these.

pub mod binaries;
pub mod city;
pub mod clocks;
mod copies;
mod database;
mod delay;
mod disk;
pub mod fault;
pub mod history;
pub mod judge;
/// The linearizability checker, whose source file is shared with `sim/`. Cargo.toml explains why.
#[path = "../../sim/src/linear.rs"]
mod linear;
mod lists;
mod operator;
mod release;
pub mod report;
mod run;
pub mod scenario;
mod seen;
mod vms;
mod volume;
mod watch;
pub mod workload;

pub use run::{Options, Played, play};

//! Real `scpd` processes on real namespaces, real faults, and a verdict on what clients saw.
//!
//! ```text
//! SCENARIO.toml ─▶ servers (scp-servers), a city of real scpd      clients on the servers' network, HTTPS
//!                     │ steps: a fault, held, taken back              │ writes, reads, creations
//!                     ▼                                               ▼
//!                  all taken back, city healthy ───────────────▶ history + what each node holds
//!                                                                     │
//!                          registers linearizable, creations there once, nodes equal ─▶ verdict, measures
//! ```
//!
//! # The verdict
//! - Each register (a project's `quota.vms`) is linearizable over all nodes, by the checker of `sim/`.
//! - Every acknowledged creation is on every node once; one without an answer at most once.
//! - All nodes end healthy, at the same applied index, holding the same.
//! - After each fault that is waited for, and at the end, the city is healthy within 90 s and takes changes.
//! - Each row of the database that a client was told is safe is there once at the end, and no row twice. Every answer to a
//!   client has the rows that were safe before it asked.
//! - With `records = true` the first guest writes to its disk all the time. Every copy ends with every record that it was told is
//!   safe, and with none that a guest wrote after it was replaced.
//! - Each VM ends running, once, where the city says. None ever runs on two servers with one epoch.
//! - No node goes back behind a term in which it led, also when it was started again.
//! - No request is refused without a reason that the scenario gives (a 4xx is one too many).
//!
//! How long something took is measured and told, not judged: the machine may be busy.
//!
//! # A scenario
//! ```toml
//! name = "leader-kill"            # as the file is called
//! about = "One sentence."
//!
//! [city]                          # all optional
//! nodes = 3                       # in the city from the beginning: n1, n2, …
//! spare = 0                       # further servers, for join
//! vms = 0                         # real virtual machines: v1, v2, …
//! database = "postgres"           # or "mysql": a real one with three members, and a client that writes rows to it
//! disk_mib = 96                   # each data directory a tmpfs of this size
//! released = false                # it begins with the released `scpd` on all servers
//!
//! [load]                          # all optional
//! registers = 2                   # at a time; each lives for 10 s
//! writers = 2                     # of each register
//! readers = 2
//! creators = 2
//! ballast = 0                     # clients that only make the log long, with keypairs of 8 KiB
//! pace_ms = 50                    # pause of each client between answer and request
//!
//! [[step]]                        # in order
//! fault = "kill"                  # see below
//! target = "leader"               # leader, follower, random, all, majority, vm_node, primary, each, … or a server's name
//! after_ms = 1000                 # pause before it
//! for_ms = 0                      # taken back after so long
//! repeat = 1                      # each repetition chooses its target again
//! settle = true                   # the city has to be healthy before the next
//! vms_back_ms = 5000              # a VM has to be started elsewhere within so long
//! unavailable_ms_max = 5000       # more is wrong; otherwise it is measured and not judged
//! vms_stay = false                # no VM may be restarted by it
//! repeat_short = 1                # the same in a short run; also for_ms_short
//! ```
//!
//! | fault | what is done | how it is taken back |
//! |---|---|---|
//! | `kill` | SIGKILL for `scpd` | started again |
//! | `terminate` | SIGTERM for `scpd` | started again |
//! | `pause` | SIGSTOP for `scpd` | SIGCONT |
//! | `freeze` | SIGSTOP for everything on the server, VMs too | SIGCONT |
//! | `power_cut` | SIGKILL for everything on the server, `/run` lost; for `scpd` already `scpd_first_ms` before | switched on again |
//! | `put_back` | the data directory is backed up; with `without_others` another node is off from then on | the backup replaces it; with `without_others` while only who was off is there |
//! | `clone` | a node's disk is copied to this spare server and started there | emptied |
//! | `unplug` | the cable, clients included | plugged in |
//! | `cut` | packets of the links to `peers` dropped, `way` = `both`, `in` or `out` | rules removed |
//! | `lose` | the same, by chance: `percent` of them | rules removed |
//! | `delay` | the same held for `delay_ms`, and by chance up to `jitter_ms` longer, so that they overtake each other | what is held goes on its way |
//! | `fill_disk` | a file takes all space (needs `disk_mib`) | file removed |
//! | `fill_database` | the same on the disks of databases' members | file removed |
//! | `crash` | SIGKILL for each `process` of a kind: `head`, `gate`, `copy`, `proxy`, `engine`, `dnsmasq` or `sandbox` | |
//! | `hang` | SIGSTOP for them; with `replaced_within_ms` the platform has to replace them | SIGCONT |
//! | `damage_replica` | while the server is off, the first VM's replica gets the `damage`: `restore`, `restore_volumes`, `delete` or `truncate`; with `without_others` the other replica's server is off too, and the guest has to wait. After the resync that other server loses power. Of a `standby`: its member gets `restore` or `truncate`, the primary is off too, and the third member lags | |
//! | `drain` | the primary's node is drained; clients that connect for each transaction may see no error | uncordoned |
//! | `reinstall` | `scpd` is a new file and is restarted; heads, gates and proxies have to be replaced | |
//! | `slow_disk` | `scpd` may write `writes_per_s` times a second | as before |
//! | `corrupt` | stopped, a byte of `file` flipped, started | if it refused to start: removed from the city, emptied, joined again |
//! | `clock` | the wall clock is `shift_s` seconds ahead from then on (0: right again); of all, the clients' too | |
//! | `join`, `leave` | a server joins or leaves the city | |
//! | `cordon`, `uncordon` | a node takes no further VMs, or takes them again | |
//! | `restart_vms` | the server's VMs are stopped in order and started again; what an earlier release kept on one server has copies then | |
//! | `upgrade` | today's `scpd` in place of the released one | |
//! | `renumber` | all servers get new addresses, and are told where the first one is | |
//! | `lose_for_good` | a majority is lost with its disks, one server after the other; another goes on, and new ones join | |
//! | `downgrade` | the released one in place of today's | today's again |
//!
//! `each` meets all nodes one after the other, `majority` more than half at once, the leader among them.
//! `primary_and_leader` meets the servers of both, or, where they are one, that and another.
//! `standby` has a member of the database that is not its primary.
//! `copy_node` has a copy of the first VM's disk, and not the VM. A `power_cut` of the primary may have a `replica_behind_ms`.
//! `peers` is a target too, or `clients`; without it a link is one to any node that is not met itself.
//! A `power_cut` may have a `shift_s`, too: the clock when the server is on again. A restart storm
//! is a `kill` with `repeat`, a short `for_ms` and `settle = false`. Unknown fields are refused.
//!
//! # Assumptions
//! Root, namespaces, nftables. Whatever ends this program, its servers are cleaned up (see
//! `scp_servers`).
//!
//! # Caveats: what is not tried here
//! - Clocks that run too fast or too slow, disks that lose what was not synced, packets that come
//!   twice: one kernel serves all servers, with one page cache. A power cut therefore loses nothing that was
//!   written. `sim/` tries all of these.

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
/// Linearizability of registers: the one checker, shared as a file (see Cargo.toml for why).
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

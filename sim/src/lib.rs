//! Deterministic simulation of cities: many servers in one process, in virtual time, with all randomness from one seed.
//!
//! The production code of node, Raft, observers, gossip, state, scheduler and agent runs here on simulated I/O: links that
//! delay, lose and are cut in one direction; disks that lose unsynced writes, fill up and stall; clocks that jump and drift;
//! hypervisors that fail; processes that are killed or paused. The same seed gives the same trace, byte for byte, on any
//! processor.
//!
//! ```text
//!   seed ─▶ options ─▶ city: hosts, links, clients ─▶ safety phase: faults ─▶ healed: liveness phase
//!                                    │ every tick                                     │
//!                                    ▼                                                ▼
//!                          checks: one history, no term decreases,      the desired state is reached,
//!                          invariants, no VM twice with one epoch       nothing acknowledged is lost,
//!                                                                       registers are linearizable
//! ```
//!
//! - [`entropy`]: all randomness of the process comes from the seed.
//! - [`host`]: a server with its own runtime and clock; [`net`]: the links; [`world`]: hypervisors.
//! - [`apps`]: clients and invariants of applications; [`instances`]: their sandboxes.
//! - [`heads`]: request handling in a volume's head, run in addition to each city.
//! - [`migration`]: live migrations with faults at every step, also in addition to each city.
//! - [`quic`]: the second tier: the production mesh on those links, datagram by datagram.
//! - [`federation`]: two such cities with a treaty, driven through their API.
//! - [`curve`]: only gossip and failure detection, for up to 10,000 members.
//! - [`trace`]: the digest; [`recorder`]: the readable record of a run, for [`scp_chronicle`]; [`logs`]: the nodes' own log
//!   output.
//! - [`workload`], [`client`]: load; [`fault`], [`rot`], [`stalls`]: faults; [`upgrade`]: upgrades;
//!   [`checks`], [`laws`], [`linear`]: checks.
//!
//! # Using it
//! ```text
//! cargo xtask sim --seeds 0..400                     many cities; prints how to rerun a failed seed
//! cargo xtask sim --seeds 0..400 --transport quic    with QUIC, TLS and certificates inside
//! cargo xtask sim --seeds 0..400 --two-cities        cut links, suspended treaties, changed policies
//! cargo xtask sim --seeds 0..400 --databases         long-lived databases, many power cuts, delayed reports
//! cargo xtask sim --seeds 0..400 --data-faults       the same, with hung processes and damaged database members
//! cargo xtask sim --seeds 0..400 --apps              pushes, rollbacks, tasks and shares during the faults
//! cargo xtask sim --seeds 0..200 --departures        each server goes in turn; what stops must be as predicted
//! cargo xtask sim --seeds 0..200 --slow              slow disks and nodes that stall
//! cargo xtask sim --seed 7 --report                  one city, in columns; --html FILE draws it as a page
//! cargo run -p scp-sim -- --seed 7 --replay --log info    with the nodes' logs, which the build above omits
//! ```

pub mod administration;
pub mod apps;
pub mod checks;
pub mod city;
pub mod client;
pub mod clock;
pub mod curve;
pub mod databases;
pub mod entropy;
pub mod fault;
pub mod federation;
pub mod heads;
pub mod host;
pub mod instances;
mod late;
pub mod laws;
pub mod linear;
pub mod logs;
pub mod migration;
pub mod net;
pub mod options;
pub mod quic;
pub mod recorder;
pub mod rot;
mod snapshots;
pub mod stalls;
pub mod trace;
pub mod upgrade;
mod volumes;
pub mod workload;
pub mod world;

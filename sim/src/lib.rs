//! Simulated cities: many servers in one process, in virtual time, with all chance drawn from one seed.
//!
//! The production code of node, agreement, observers, gossip, state, scheduler and agent runs here over the
//! ports of the design: links that delay, lose and are cut one way; disks that lose what was not synced,
//! fill up and stall; clocks that jump and drift; hypervisors that fail; processes that are killed or
//! stand still. The same seed gives the same trace, byte for byte, whatever the processor.
//!
//! ```text
//!   seed ─▶ options ─▶ city: hosts, links, clients ─▶ safety phase: faults ─▶ healed: liveness phase
//!                                    │ every tick                                     │
//!                                    ▼                                                ▼
//!                          checks: one history, no term goes back,      everything asked for is so,
//!                          invariants, no VM twice with one epoch       nothing acknowledged is lost,
//!                                                                       registers are linearizable
//! ```
//!
//! - [`entropy`]: all randomness of the process comes from the seed.
//! - [`host`]: a server with a runtime and a time of its own; [`net`]: the links; [`world`]: hypervisors.
//! - [`apps`]: clients and laws of applications; [`instances`]: their sandboxes.
//! - [`heads`]: what a volume's head does with requests, beside each city.
//! - [`quic`]: the second tier: the production mesh on those links, datagram by datagram.
//! - [`federation`]: two such cities with a treaty, asked through their API.
//! - [`curve`]: no city but its gossip and its failure detection, for up to 10,000 members.
//! - [`trace`]: the digest; [`recorder`]: what a person wants to see of a run, for [`scp_chronicle`]; [`logs`]: what the
//!   nodes themselves say.
//! - [`workload`], [`client`]: what is asked; [`fault`], [`rot`]: what goes wrong; [`upgrade`]: two releases; [`checks`], [`laws`], [`linear`]: the judges.
//!
//! # Using it
//! ```text
//! cargo xtask sim --seeds 0..400                     many cities; tells how to play a seed again that failed
//! cargo xtask sim --seeds 0..400 --transport quic    with QUIC, TLS and certificates inside
//! cargo xtask sim --seeds 0..400 --two-cities        cut links, suspended treaties, changed policies
//! cargo xtask sim --seeds 0..400 --databases         lasting databases, many power cuts, reports that come late
//! cargo xtask sim --seeds 0..400 --apps              pushes, rollbacks, tasks and shares during the faults
//! cargo xtask sim --seed 7 --report                  one city, in columns; --html FILE draws it as a page
//! cargo run -p scp-sim -- --seed 7 --replay --log info    with what the nodes log, which the build above leaves out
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
pub mod net;
pub mod options;
pub mod quic;
pub mod recorder;
pub mod rot;
mod snapshots;
pub mod trace;
pub mod upgrade;
mod volumes;
pub mod workload;
pub mod world;

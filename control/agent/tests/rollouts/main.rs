//! Applications, from the push to the sandbox: releases, tasks, and what happens to their nodes.

mod admin_only;
mod capacity;
mod city;
mod databases;
mod failed_updates;
#[path = "../../../../sim/src/instances.rs"]
#[allow(dead_code, reason = "the simulator uses more of it")]
mod instances;
mod migrations;
mod nodes;
mod other_writers;
mod persistent;
mod ports;
mod quiet;
mod releases;
#[path = "../../../scheduler/tests/town/mod.rs"]
mod town;
mod unfinished_points;

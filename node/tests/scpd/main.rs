//! Tests of complete nodes. They share one binary, because each further binary would compile and link a node again.

mod addresses;
mod alerts;
mod audit;
mod backup;
mod bad_images;
mod city;
mod clocks;
mod compute;
mod deleted;
mod disks;
mod federation;
mod joins;
mod logs;
mod network;
mod panics;
mod ports;
mod reboot;
mod recover;
mod setup;
mod signed;
mod stored;
mod upgrade;

#[path = "../../../drivers/vm/tests/daemons/mod.rs"]
#[allow(dead_code, reason = "the tests of the drivers use the rest")]
mod daemons;
mod site;
#[path = "../../../drivers/vm/tests/support/mod.rs"]
#[allow(dead_code, reason = "the tests of the drivers use the rest")]
mod support;

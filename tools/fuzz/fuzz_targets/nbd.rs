//! Fuzzes the NBD messages between the clients and servers of volumes.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| futures::executor::block_on(scp_volume::fuzz::nbd(bytes)));

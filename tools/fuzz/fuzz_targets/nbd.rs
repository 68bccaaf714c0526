//! What the clients and servers of volumes send to each other.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| futures::executor::block_on(scp_volume::fuzz::nbd(bytes)));

//! Fuzzes the messages that clients and engines send to the database proxy.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| futures::executor::block_on(scp_database::fuzz::conversation(bytes)));

//! Fuzzes the messages that an initiator sends to the iSCSI portal.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| futures::executor::block_on(scp_share::fuzz::iscsi(bytes)));

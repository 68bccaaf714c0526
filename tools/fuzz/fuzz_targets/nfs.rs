//! Fuzzes an NFS server's replies to the client of a share.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| futures::executor::block_on(scp_share::fuzz::nfs(bytes)));

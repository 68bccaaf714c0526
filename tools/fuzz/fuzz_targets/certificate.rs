//! Fuzzes the parsing of a peer's unverified certificate.
#![no_main]

use libfuzzer_sys::fuzz_target;
use scp_mesh::certificate::Certificate;

fuzz_target!(|bytes: &[u8]| {
    let _ = Certificate::parse(bytes);
});

//! An exported VM: an OVA, an OVF descriptor, or the descriptor of a VMDK.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let dir = tempfile::tempdir().expect("a temporary directory is created");
    let file = dir.path().join("vm");
    std::fs::write(&file, bytes).expect("the input is written");
    scp_cli::fuzz::ovf(&file);
});

//! Fuzzes an exported VM: an OVA, an OVF descriptor, or the descriptor of a VMDK.
#![no_main]

use libfuzzer_sys::fuzz_target;
use scp_package::ovf::{
    descriptor,
    package::{Folder, Member, Package},
    vmdk,
};

fuzz_target!(|bytes: &[u8]| {
    let dir = tempfile::tempdir().expect("a temporary directory is created");
    let file = dir.path().join("vm");
    std::fs::write(&file, bytes).expect("the input is written");
    if let Ok(Ok(text)) = Package::open(&file).map(|package| package.descriptor.text()) {
        drop(descriptor::read(&text, None));
    }
    if let Ok(member) = Member::whole(&file) {
        drop(vmdk::extents(&member, &Folder::beside(&file)));
    }
});

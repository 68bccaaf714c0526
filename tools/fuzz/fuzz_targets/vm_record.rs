//! Fuzzes the platform's metadata record in a VM's definition, as read back from the hypervisor.
#![no_main]

use libfuzzer_sys::fuzz_target;
use scp_drivers::record::Record;

fuzz_target!(|xml: &str| {
    let _ = Record::parse(xml);
});

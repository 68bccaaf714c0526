//! Fuzzes the header and trailer of an untrusted image file.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| scp_drivers::images::fuzz::image(bytes));

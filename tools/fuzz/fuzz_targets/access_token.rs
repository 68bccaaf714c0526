//! Fuzzes the parsing of a client's access token, before its signature is verified.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| scp_api::server::fuzz::access_token(text));

//! Fuzzes a Compose file, its `.env` and its override file, separated by NUL; and the same bytes as an uploaded file.
#![no_main]

use std::{io::Write, sync::Arc};

use libfuzzer_sys::fuzz_target;
use scp_package::{Settings, Upload, Workspace, compose, prepare_upload, push::Plan};

fuzz_target!(|bytes: &[u8]| {
    let file = |name: &str| {
        let at = ["compose.yaml", ".env", "compose.override.yaml"].iter().position(|it| *it == name);
        Ok(at.and_then(|at| bytes.split(|byte| *byte == 0).nth(at)).map(<[u8]>::to_vec))
    };
    let _ = compose::read(&file, "app", &Default::default());

    // Prefix the input with a valid start of a Compose file, so that the fuzzer reaches the parser of a service's keys.
    let mut file = tempfile::tempfile().expect("a temporary file is created");
    file.write_all(&[&b"services:\n a:\n  image: postgres:15\n  "[..], bytes].concat())
        .expect("the input is written");
    let upload = Upload { file: Arc::new(file), name: "compose.yaml".into() };
    let prepared = prepare_upload(&upload, Settings::default(), Workspace::default());
    let _ = prepared.and_then(|it| Plan::new(&it.with_compose(None)?, None));
});

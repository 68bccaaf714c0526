//! The table of targets, and what their parsers share.

mod api;
mod archives;
mod database;
mod disk;
mod file_set;
mod package;
mod partner;
mod peer;
mod program;
mod storage;
mod stored;
mod typed;
mod visitor;

use std::io::Write;

use serde::Serialize;
use tempfile::NamedTempFile;
use tokio::runtime::{Builder, Runtime};

use crate::Target;

pub static TARGETS: &[Target] = &[
    visitor::TARGET,
    api::V1,
    api::OPENSTACK,
    typed::TARGET,
    program::TARGET,
    partner::TARGET,
    package::CODE,
    package::CONFIGURATION,
    archives::TARGET,
    database::DUMP,
    database::PROTOCOLS,
    disk::TARGET,
    storage::TARGET,
    peer::TARGET,
    stored::TARGET,
];

/// A runtime without sockets.
fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().expect("a runtime starts")
}

/// Runs a future, and ends the tasks that it has spawned.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    runtime().block_on(future)
}

fn as_text(bytes: &[u8], parse: impl FnOnce(&str) -> bool) -> bool {
    parse(&String::from_utf8_lossy(bytes))
}

fn temporary_file(bytes: &[u8]) -> NamedTempFile {
    let mut file = NamedTempFile::new().expect("a temporary file is created");
    file.write_all(bytes).expect("the input is written");
    file
}

/// Encodes a value as the servers do. A tuple has the encoding of a struct with the same fields.
fn payload(value: &impl Serialize) -> Vec<u8> {
    scp_codec::to_payload(value).expect("the value is small")
}

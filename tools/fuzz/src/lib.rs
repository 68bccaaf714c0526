//! The fuzz targets. A target holds the parsers of one source of input, and an input's first byte selects the parser.
//!
//! ```text
//!  our tests ── seeds ──▶ TARGETS ──┬─▶ tests/seeds.rs          every test run: the seeds get past the first checks
//!                                   └─▶ examples/libfuzzer.rs   cargo xtask fuzz: changes them, guided by coverage
//! ```
//! A parser fails by a panic, a hang, or too much memory. It stays in memory or in a temporary folder, starts no
//! program, and opens no network connection. A private parser has an entry point in a hidden module `fuzz` of its crate.

mod seeds;
mod targets;

// The city of the API's tests. Its files expect each other at the crate's root.
#[allow(dead_code, reason = "the API's tests use the rest")]
#[path = "../../../api/tests/api/ask.rs"]
mod ask;
#[allow(dead_code, unused_imports, reason = "the API's tests use the rest")]
#[path = "../../../api/tests/api/city.rs"]
mod city;
#[allow(dead_code, reason = "the API's tests use the rest")]
#[path = "../../../api/tests/api/cluster.rs"]
mod cluster;
#[path = "../../../api/tests/api/cluster_connections.rs"]
mod cluster_connections;
#[path = "../../../api/tests/api/cluster_replies.rs"]
mod cluster_replies;
#[allow(dead_code, reason = "the API's tests use the rest")]
#[path = "../../../api/tests/api/cluster_storage.rs"]
mod cluster_storage;
#[allow(dead_code, reason = "the API's tests use the rest")]
#[path = "../../../api/tests/api/openstack.rs"]
mod openstack;

#[allow(dead_code, reason = "the store's tests use the rest")]
#[path = "../../../drivers/replica-file/tests/crash/disk.rs"]
mod disk;
// `scp-node` is the slowest crate to compile, and this is its only parser.
#[path = "../../../node/src/federation/treaty.rs"]
mod treaty;

use std::{fs, io, path::Path};

pub use self::targets::TARGETS;

type Seeds = Vec<Vec<u8>>;

pub struct Target {
    pub name: &'static str,
    pub parsers: &'static [Parser],
    /// The parsers' files and folders. Their words are the fuzzer's dictionary.
    sources: &'static [&'static str],
}

pub struct Parser {
    pub name: &'static str,
    /// How many seeds must get past the first checks. Others come from tests of refusals.
    pub accepted_min: usize,
    /// Returns whether the input got past the first checks.
    run: fn(&[u8]) -> bool,
    seeds: fn() -> Seeds,
}

impl Parser {
    const fn new(name: &'static str, run: fn(&[u8]) -> bool, seeds: fn() -> Seeds) -> Self {
        Self { name, accepted_min: 1, run, seeds }
    }

    const fn accepting(self, accepted_min: usize) -> Self {
        Self { accepted_min, ..self }
    }
}

impl Target {
    /// Returns whether the input got past its parser's first checks.
    pub fn run(&self, input: &[u8]) -> bool {
        let Some((index, bytes)) = input.split_first() else { return false };
        (self.parsers[usize::from(*index) % self.parsers.len()].run)(bytes)
    }

    /// The seeds of one parser, as inputs of [`Self::run`].
    pub fn seeds_of(&self, index: usize) -> Seeds {
        let selector = [u8::try_from(index).expect("a target has few parsers")];
        (self.parsers[index].seeds)().iter().map(|seed| [&selector[..], seed].concat()).collect()
    }

    /// Adds the seeds to the folder `corpus` in `dir`, and writes the file `dictionary`.
    pub fn prepare(&self, dir: &Path) -> io::Result<()> {
        let corpus = dir.join("corpus");
        fs::create_dir_all(&corpus)?;
        for (number, seed) in (0..self.parsers.len()).flat_map(|index| self.seeds_of(index)).enumerate() {
            fs::write(corpus.join(format!("seed-{number}")), seed)?;
        }
        fs::write(dir.join("dictionary"), seeds::dictionary(self.sources))
    }
}

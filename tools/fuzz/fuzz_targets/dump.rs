//! The SQL of a database dump, for an import into either engine and for the advisor.
#![no_main]

use libfuzzer_sys::fuzz_target;
use scp_package::{
    advisor::Dump,
    dump::{self, Engine, Options},
};

fuzz_target!(|bytes: &[u8]| {
    for (engine, is_edited) in [(Engine::Postgres, false), (Engine::Postgres, true), (Engine::MariaDb, true)]
    {
        let options = Options { engine, only: None, is_edited };
        drop(dump::translate_sql(&mut &*bytes, &options, &mut std::io::sink()));
    }
    drop(Dump::scan("dump.sql", &mut &*bytes));
});

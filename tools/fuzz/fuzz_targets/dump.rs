//! Fuzzes the SQL of a database dump, as read by an import into either engine and by the advisor.
#![no_main]

use libfuzzer_sys::fuzz_target;
use scp_package::{
    advisor::Dump,
    dump::{self, Engine, Options},
};

fuzz_target!(|bytes: &[u8]| {
    for (engine, is_edited) in [(Engine::Postgres, false), (Engine::Postgres, true), (Engine::MariaDb, true)]
    {
        let options = Options { engine, only: None, is_edited, owner: None };
        drop(dump::translate_sql(&mut &*bytes, &options, &mut std::io::sink()));
    }
    drop(Dump::scan("dump.sql", &mut &*bytes));
});

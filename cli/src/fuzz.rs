//! Entry points for the fuzz targets `dump` and `ovf`.

use std::path::Path;

use crate::{
    dump::{self, Engine, Options},
    ovf,
};

/// The SQL of a dump, for both engines.
pub fn dump(bytes: &[u8]) {
    for (engine, is_edited) in [(Engine::Postgres, false), (Engine::Postgres, true), (Engine::MariaDb, true)]
    {
        let options = Options { engine, only: None, is_edited };
        drop(dump::translate_sql(&mut &*bytes, &options, &mut std::io::sink()));
    }
}

/// An OVA, an OVF descriptor, or the descriptor of a VMDK.
pub fn ovf(file: &Path) {
    if let Ok(Ok(text)) = ovf::package::Package::open(file).map(|package| package.descriptor.text()) {
        drop(scp_package::ovf::descriptor::read(&text, None));
    }
    if let Ok(member) = ovf::package::Member::whole(file) {
        drop(ovf::vmdk::extents(&member, &ovf::package::Folder::beside(file)));
    }
}

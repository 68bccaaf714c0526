//! Fuzzes an application's package and configuration files, and the texts of an exported VM.
#![no_main]

use std::io::Write;

use libfuzzer_sys::fuzz_target;
use scp_package::{Limits, ManifestQuery, Package, Settings};

fuzz_target!(|bytes: &[u8]| {
    if let Ok(text) = str::from_utf8(bytes) {
        let _ = scp_package::parse_toml("scp.toml", text);
        let _ = scp_package::parse_manifest("manifest.yml", text, &ManifestQuery::default());
        let _ = scp_package::parse_procfile(text);
        let _ = scp_package::ovf::descriptor::read(text, None);
        let _ = scp_package::ovf::manifest::read(text);
    }
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file is created");
    file.write_all(bytes).expect("the input is written");
    if let Ok(package) = Package::open_with(file.path(), Limits { bytes: 1 << 20, entries: 1000 }) {
        let _ = scp_package::detect(&package, &Settings::default());
        let _ = package.write(&[], std::io::sink());
    }
});

//! What a Compose file's first push looks up to decide about its databases: the city's added engines, and their images' configurations.

use std::{fs, process::Command};

use scp_client::v1;
use scp_formats::{
    Prepared,
    compose::{ImageConfig, Lookups},
};
use scp_host::program::blocking;
use scp_model::app::pull::CA_VARIABLE;

use crate::{error::Result, output::Out};

/// Reads the package's Compose file, if it is run by one.
pub fn with_compose(
    prepared: Prepared,
    before: Option<&v1::App>,
    city: Option<&v1::AppSettings>,
    out: Out,
) -> Result<Prepared> {
    let runtimes = city.into_iter().flat_map(|city| &city.runtimes);
    let added_roots: Vec<String> =
        runtimes.filter(|runtime| runtime.added).map(|runtime| runtime.name.clone()).collect();

    let authority = prepared.stated.env.get(CA_VARIABLE).cloned();
    let inspect = |image: &str| match read_config(image, authority.as_deref()) {
        Ok(config) => Some(config),
        Err(error) => {
            out.talk(format!("warning: skopeo cannot read the version of {image} on this machine: {error}"));
            None
        }
    };
    Ok(prepared.with_compose_and(before, Lookups { added_roots: &added_roots, inspect: &inspect })?)
}

/// Downloads no layer. `authority` is the registry's CA.
fn read_config(image: &str, authority: Option<&str>) -> std::io::Result<ImageConfig> {
    let mut skopeo = Command::new("skopeo");
    skopeo.args([
        "--command-timeout=30s",
        "--override-arch=amd64",
        "--override-os=linux",
        "inspect",
        "--config",
    ]);

    let certificates = tempfile::tempdir()?;
    if let Some(authority) = authority {
        fs::write(certificates.path().join("ca.crt"), authority)?;
        skopeo.arg("--cert-dir").arg(certificates.path());
    }

    let mut whole: serde_json::Value =
        serde_json::from_str(&blocking::run(skopeo.arg(format!("docker://{image}")))?)?;
    let config = whole.get_mut("config").map(serde_json::Value::take).unwrap_or_default();
    Ok(serde_json::from_value(config)?)
}

//! Builds: a shell script for each runtime installs the dependencies into the code's directory.

use std::io;

use scp_model::app::{Runtime, settings::Registries};

use super::{Launch, Site};

pub(super) fn prepare(site: &Site, registries: &Registries, launch: &mut Launch) -> io::Result<()> {
    let program = &site.spec.order.program;
    let install = match program.runtime {
        Runtime::Python => include_str!("build-python.sh"),
        Runtime::Node => include_str!("build-node.sh"),
        Runtime::Php => include_str!("build-php.sh"),
        Runtime::Static | Runtime::Java => "",
        Runtime::Oci => {
            return Err(io::Error::other("an image cannot have a build command; build it into the image"));
        }
    };
    let variables = [
        ("PIP_INDEX_URL", &registries.pypi),
        ("npm_config_registry", &registries.npm),
        ("SCP_COMPOSER_REGISTRY", &registries.composer),
        ("SCP_START_COMMAND", &program.command),
        ("SCP_BUILD_COMMAND", &program.build_command),
    ];
    for (name, value) in variables {
        if let Some(value) = value {
            launch.process.environment.entry(name.into()).or_insert_with(|| value.clone());
        }
    }
    let script = format!("{install}\nexec /bin/sh -c \"${{SCP_BUILD_COMMAND:-}}\"");
    launch.process.arguments = vec!["/bin/sh".into(), "-ec".into(), script];
    Ok(())
}

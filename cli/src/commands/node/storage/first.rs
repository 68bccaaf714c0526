//! The option `--disk` of `scpctl init` and `scpctl join`.

use scp_client::{client::Client, v1};

use super::{find, format_question, require_unused, say_added};
use crate::{
    app::App,
    error::{CliError, Result},
    local::Local,
    terminal,
};

const HERE: &str = "this server";
const LIST_DISKS: &str = "see which disks it has: lsblk";

#[derive(Debug, clap::Args)]
pub struct FirstDisks {
    /// Format this unused disk for volumes and databases; can be repeated
    #[arg(long, value_name = "DEVICE")]
    disk: Vec<String>,
    /// Do not ask before formatting a disk
    #[arg(long, short, requires = "disk")]
    yes: bool,
}

/// The persistent names of disks that may be formatted.
pub struct ConfirmedDisks(Vec<String>);

impl FirstDisks {
    /// Checks the disks given with `--disk` before the server creates or joins a city.
    pub async fn confirm(&self, local: &Local) -> Result<ConfirmedDisks> {
        let devices = if self.disk.is_empty() { Vec::new() } else { local.devices().await? };
        let mut names = Vec::new();
        for word in &self.disk {
            let device = find(&devices, word).ok_or_else(|| {
                CliError::not_found(format!("this server has no disk {word}")).remedy(LIST_DISKS)
            })?;
            if device.disk.is_none() {
                require_unused(HERE, device).map_err(|error| {
                    if device.empty_with.is_some() { error } else { error.remedy(LIST_DISKS) }
                })?;
                terminal::confirm(&format_question(HERE, device), self.yes)?;
            }
            names.push(device.name.clone());
        }

        Ok(ConfirmedDisks(names))
    }
}

impl ConfirmedDisks {
    /// Adds the disks to this server, which has become `node`.
    pub async fn add(&self, app: &App, node: &str) -> Result<()> {
        for (at, device) in self.0.iter().enumerate() {
            let client = app.with_slow_deadline(Client::unix(app.socket())?);
            let request = v1::DiskAdd { device: device.clone(), ..Default::default() };
            let disk = client.add_disk(node, &request).await.map_err(|error| {
                CliError::from(error)
                    .because(format!("the server is in the city, but without {}", self.0[at..].join(", ")))
                    .remedy(format!("add each of them: scpctl storage add {node} {device}"))
            })?;
            say_added(app, &disk);
        }
        Ok(())
    }
}

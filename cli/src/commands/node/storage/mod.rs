//! `scpctl storage`: disks of servers that hold volumes.

pub mod first;

use std::path::PathBuf;

use scp_client::{client::Client, v1};
use scp_model::volume::iscsi::Lun;

use crate::{
    app::App,
    error::{CliError, Exit, Result},
    output::{mib, table},
    quantity, terminal, wait,
};

/// Disks of servers that hold volumes
///
/// Examples:
///   scpctl storage list
///   scpctl storage add n1               which disks of n1 are unused
///   scpctl storage add n1 /dev/sdb      after a question
///   scpctl storage add n1 iscsi://10.0.0.9/iqn.2001-04.org.example:scp/1 --chap-user n1
///   scpctl storage add n1 --lvm spare --size 500GiB
///   scpctl storage remove n1 /dev/sdb --wait
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// All disks that hold volumes
    #[command(visible_alias = "ls")]
    List,
    /// Format an unused disk, LUN or logical volume for volumes and databases; without one: list the unused disks
    Add(Add),
    /// Move the replicas off a disk, and stop using it
    #[command(visible_alias = "rm")]
    Remove {
        /// Name or id of the node
        #[arg(id = "node_name", value_name = "NODE")]
        node: String,
        /// Name, path or id of the disk
        device: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct Add {
    /// Name or id of the node
    #[arg(id = "node_name", value_name = "NODE")]
    node: String,
    /// Name or path of the disk, or iscsi://PORTAL/TARGET/LUN
    device: Option<String>,
    /// Create the logical volume scp-volumes in this LVM volume group, or grow it
    #[arg(long, value_name = "GROUP", conflicts_with = "device", requires = "size")]
    lvm: Option<String>,
    /// Size of that logical volume, for example 500GiB
    #[arg(long, value_name = "SIZE", value_parser = quantity::disk, requires = "lvm")]
    size: Option<quantity::Disk>,
    /// Log in to the LUN with CHAP, as this user
    #[arg(long, value_name = "USER", requires = "device")]
    chap_user: Option<String>,
    /// File with the CHAP password; - for stdin [default: ask]
    #[arg(long, value_name = "FILE", requires = "chap_user")]
    password_file: Option<PathBuf>,
    /// Name of the SAN that it is on; disks of one SAN are one failure domain [default for a LUN: default]
    #[arg(long, value_name = "NAME")]
    san: Option<String>,
    /// Format a LUN that contains data of no known format
    #[arg(long, requires = "device")]
    overwrite: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let client = app.client().await?;
    match command {
        Command::List => {
            let mut disks = client.list_disks().await?.items;
            disks.sort_by(|a, b| a.node.name.cmp(&b.node.name));
            app.out.data(&disks, |disks| rows(disks))
        }
        Command::Add(Add { node, device: None, lvm: None, .. }) => list_unused(app, client, node).await,
        Command::Add(order) => add(app, client, order).await,
        Command::Remove { node, device } => remove(app, client, node, device).await,
    }
}

async fn list_unused(app: &App, client: &Client, node: &str) -> Result<()> {
    let devices = client.list_devices(node).await?.items;
    let unused: Vec<v1::Device> = devices.iter().filter(|device| device.in_use.is_none()).cloned().collect();
    if unused.is_empty() {
        app.out.talk(format!("{node} has no unused disk.{}", others(&devices)));
    }
    app.out.data(&unused, |unused| if unused.is_empty() { String::new() } else { device_rows(unused) })
}

async fn add(app: &App, client: &Client, order: &Add) -> Result<()> {
    let node = &order.node;
    let device = order.device.as_deref().unwrap_or_default();
    let mut request =
        v1::DiskAdd { san: order.san.clone(), overwrite: order.overwrite, ..Default::default() };
    let question = if let Some(group) = order.lvm.clone()
        && let Some(size) = order.size
    {
        let size_mib = size.mib_with_warning(app.out);
        let question =
            format!("Use {} of volume group {group} on {node}? It cannot shrink later.", mib(size_mib));
        request.lvm = Some(v1::LogicalVolume { group, size_mib });
        Some(question)
    } else if device.contains("://") {
        let lun: Lun = device.parse().map_err(|why| CliError::usage(format!("the LUN's URL {why}")))?;
        let condition = if order.overwrite { "unless it has a known format" } else { "if it is empty" };
        request.device = lun.to_string();
        Some(format!("Log {node} in to {lun}, and format the LUN {condition}?"))
    } else {
        let device = usable_device(client, node, device).await?;
        request.device = device.name.clone();
        device.disk.is_none().then(|| format_question(node, &device))
    };

    if let Some(user) = order.chap_user.clone() {
        let password = terminal::password("CHAP password", order.password_file.as_deref(), app.out)?;
        request.chap = Some(v1::ChapCredentials { user, password });
    }

    let add = async |client: &Client| client.add_disk(node, &request).await;
    if let Some(question) = question {
        app.confirm(&question, order.yes, &add).await?;
    }

    let disk = add(&app.slow_client().await?).await?;
    say_added(app, &disk);
    Ok(())
}

fn say_added(app: &App, disk: &v1::Disk) {
    app.out.talk(format!(
        "{} holds volumes of {}: {} for them. New ones go there first.",
        disk.name,
        disk.node.name,
        mib(disk.size_mib)
    ));
}

/// Finds a disk that is attached to the server. If the disk is new to the platform, checks that it is unused.
async fn usable_device(client: &Client, node: &str, word: &str) -> Result<v1::Device> {
    let devices = client.list_devices(node).await?.items;
    let device = find(&devices, word).ok_or_else(|| {
        CliError::not_found(format!("{node} has no disk {word}"))
            .remedy(format!("see which it has: scpctl storage add {node}"))
    })?;

    if device.disk.is_none() {
        require_unused(node, device)?;
    }

    Ok(device.clone())
}

fn format_question(node: &str, device: &v1::Device) -> String {
    let model = if device.model.is_empty() { String::new() } else { format!("{}, ", device.model) };
    format!(
        "{} of {node} ({model}{}) has nothing on it. Format it for volumes?",
        device.name,
        mib(device.size_mib)
    )
}

/// Fails if the disk is in use. The user has to erase its data explicitly.
fn require_unused(node: &str, device: &v1::Device) -> Result<()> {
    let Some(what) = &device.in_use else { return Ok(()) };
    let error = CliError::new(Exit::Refused, "disk_in_use", format!("{} of {node} {what}", device.path));
    Err(match &device.empty_with {
        Some(command) => error
            .because("it is never overwritten")
            .remedy(format!("if nobody needs what is on it, type on {node}: {command}")),
        None => error.remedy(format!("see which disks are unused: scpctl storage add {node}")),
    })
}

async fn remove(app: &App, client: &Client, node: &str, word: &str) -> Result<()> {
    let disks = client.list_disks().await?.items;
    let mut here = disks.iter().filter(|disk| disk.node.name == node || disk.node.id == node);
    let is_meant =
        |disk: &&v1::Disk| disk.id.as_deref() == Some(word) || disk.id.is_some() && is_name(&disk.name, word);
    let id = match here.find(is_meant) {
        Some(disk) => disk.id.clone(),
        // Look the name up in the node's device list, because only the node knows the disk's current device name.
        None => find(&client.list_devices(node).await?.items, word).and_then(|device| device.disk.clone()),
    };

    let id = id.ok_or_else(|| {
        CliError::not_found(format!("{node} has no disk {word} that was added for volumes"))
            .remedy("see which there are: scpctl storage list")
    })?;

    let disk = client.remove_disk(node, &id).await?;
    let name = &disk.name;
    app.out.talk(format!(
        "{name} of {} is released when it is empty: {} to move.{}",
        disk.node.name,
        copies(disk.copies + disk.database_members),
        disk.waits_for.iter().map(|what| format!("\n  {what}")).collect::<String>()
    ));

    if app.global.wait {
        wait::disk_removed(app, client, &id, name).await?;
        app.out.talk(format!(
            "{name} is unused. What was on it can still be read from the raw disk: erase it before it leaves the building."
        ));
    }

    Ok(())
}

fn find<'a>(devices: &'a [v1::Device], word: &str) -> Option<&'a v1::Device> {
    devices.iter().find(|device| is_name(&device.name, word) || is_name(&device.path, word))
}

/// Whether `word` names the device, as `sdb` names `/dev/sdb` and `ata-X` names `/dev/disk/by-id/ata-X`.
fn is_name(name: &str, word: &str) -> bool {
    let bare = |text: &str| text.trim_start_matches("/dev/").trim_start_matches("disk/by-id/").to_owned();
    bare(name) == bare(word)
}

fn copies(number: u64) -> String {
    if number == 1 { "1 replica".into() } else { format!("{number} replicas") }
}

fn others(devices: &[v1::Device]) -> String {
    let others =
        devices.iter().filter_map(|device| Some(format!("\n  {} {}", device.path, device.in_use.as_ref()?)));
    others.collect()
}

fn device_rows(devices: &[v1::Device]) -> String {
    table(
        ["DEVICE", "NAME", "MODEL", "SIZE"],
        devices.iter().map(|device| {
            [device.path.clone(), device.name.clone(), device.model.clone(), mib(device.size_mib)]
        }),
    )
}

fn state(disk: &v1::Disk) -> String {
    match disk.phase {
        v1::DiskPhase::InUse => {
            disk.warning.as_ref().map_or("in use".into(), |warning| format!("in use, but {warning}"))
        }
        v1::DiskPhase::Leaving => format!("leaving: {} to move", copies(disk.copies + disk.database_members)),
        v1::DiskPhase::Faulty => format!("faulty: {}", disk.fault.as_deref().unwrap_or("it cannot be used")),
    }
}

fn rows(disks: &[v1::Disk]) -> String {
    table(
        ["NODE", "DEVICE", "SIZE", "UNUSED", "ALLOCATED", "REPLICAS", "STATE"],
        disks.iter().map(|disk| {
            [
                disk.node.name.clone(),
                match &disk.san {
                    Some(san) => format!("{} (SAN {san})", disk.name),
                    None => disk.name.clone(),
                },
                mib(disk.size_mib),
                disk.unused_mib.map(mib).unwrap_or_else(|| "?".into()),
                format!("{} of {}", mib(disk.allocated_mib), mib(disk.offered_mib)),
                (disk.copies + disk.database_members).to_string(),
                state(disk),
            ]
        }),
    )
}

/// The disks that were added to a node, for `scpctl node show`.
pub fn of_node(disks: &[v1::Disk]) -> String {
    let line = |disk: &v1::Disk| {
        format!(
            "{}: {} of {} allocated, {}",
            disk.name,
            mib(disk.allocated_mib),
            mib(disk.offered_mib),
            state(disk)
        )
    };
    disks.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(path: &str, name: &str) -> v1::Device {
        let (in_use, empty_with) = (None, None);
        let (path, name, model) = (path.into(), name.into(), "WDC WD40EFRX".into());
        v1::Device { path, name, model, size_mib: 4 << 20, disk: None, in_use, empty_with }
    }

    #[test]
    fn a_disk_is_found_by_whatever_people_call_it() {
        let devices = [device("/dev/sda", "ata-WDC_1"), device("/dev/sdb", "ata-WDC_2")];
        for word in ["sdb", "/dev/sdb", "ata-WDC_2", "/dev/disk/by-id/ata-WDC_2"] {
            assert_eq!(find(&devices, word).map(|it| it.path.as_str()), Some("/dev/sdb"), "{word}");
        }
        assert_eq!(find(&devices, "sd"), None);
    }

    #[test]
    fn what_is_in_use_is_refused_with_the_command_that_empties_it() {
        let mut used = device("/dev/sdb", "ata-WDC_2");
        assert!(require_unused("n1", &used).is_ok());
        used.in_use = Some("has partitions: /dev/sdb1".into());
        used.empty_with = Some("wipefs --all /dev/sdb1 /dev/sdb".into());
        let error = require_unused("n1", &used).expect_err("it is refused");
        assert_eq!(error.what, "/dev/sdb of n1 has partitions: /dev/sdb1");
        assert!(error.remedy.is_some_and(|it| it.ends_with("type on n1: wipefs --all /dev/sdb1 /dev/sdb")));
    }

    #[test]
    fn disks_as_people_see_them() {
        let disk = |name: &str, phase, fault: Option<&str>| v1::Disk {
            id: Some("d".into()),
            node: v1::Reference { id: "1".into(), name: "n1".into() },
            name: name.into(),
            phase,
            fault: fault.map(Into::into),
            warning: None,
            size_mib: 4 << 20,
            offered_mib: 4 << 20,
            allocated_mib: 1 << 20,
            unused_mib: Some(3 << 20),
            copies: 2,
            waits_for: vec![],
            database_members: 0,
            san: None,
        };

        let disks = [
            disk("ata-A", v1::DiskPhase::InUse, None),
            disk("ata-B", v1::DiskPhase::Faulty, Some("it is missing")),
        ];

        assert_eq!(
            rows(&disks),
            "NODE  DEVICE  SIZE   UNUSED  ALLOCATED       REPLICAS  STATE\n\
             n1    ata-A   4 TiB  3 TiB   1 TiB of 4 TiB  2         in use\n\
             n1    ata-B   4 TiB  3 TiB   1 TiB of 4 TiB  2         faulty: it is missing\n"
        );
        assert!(of_node(&disks).starts_with("ata-A: 1 TiB of 4 TiB allocated, in use\nata-B"));
    }
}

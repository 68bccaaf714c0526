//! `scpctl volume`: disks that survive server failures.

use std::path::PathBuf;

use scp_client::{
    client::Client,
    v1::{EncryptionState, Resource, VmPhase, Volume, VolumeChange, VolumeCreate, VolumeReplica},
};

use super::{Shown, Verb, copies, name as name_of, run as run_verb, share, taken_up, yes_no};
use crate::{
    app::App,
    commands::vm::explain,
    error::{CliError, Exit, Result},
    output::mib,
    quantity,
    question::Consent,
    terminal, wait,
};

/// Disks that survive their servers
///
/// A VM has one from its start. A further one, which outlives the VM:
///   scpctl volume create archive --size 200GiB --vm db
/// The guest finds it as /dev/disk/by-id/virtio-… with the first 20 digits of its id.
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    #[command(flatten)]
    Protection(super::Protection),
    /// Create a volume
    #[command(visible_alias = "add")]
    Create {
        /// Its name
        name: String,
        /// How large it is, for example 20GiB [default: as large as its image]
        #[arg(long, value_name = "SIZE", value_parser = quantity::disk, required_unless_present = "from_image")]
        size: Option<quantity::Disk>,
        /// Image with its initial contents (name or id)
        #[arg(long, value_name = "IMAGE", visible_alias = "from-snapshot")]
        from_image: Option<String>,
        /// VM that gets it
        #[arg(long)]
        vm: Option<String>,
        /// Number of replicas, each on another server [default: 2]
        #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3))]
        replicas: Option<u8>,
        /// Protect it against deletion
        #[arg(long)]
        protect: bool,
        /// Do not encrypt it at rest
        #[arg(long)]
        unencrypted: bool,
    },
    /// Attach a volume to a VM
    Attach {
        /// Name or id of the volume
        volume: String,
        /// Name or id of the VM
        vm: String,
    },
    /// Detach a volume from its VM; unmount it in the guest first
    Detach {
        /// Name or id of the volume
        volume: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Make a volume larger; the guest sees it immediately
    #[command(visible_alias = "grow")]
    Resize {
        /// Name or id of the volume
        volume: String,
        /// How large it is to be, for example 40GiB
        #[arg(value_parser = quantity::disk)]
        size: quantity::Disk,
    },
    /// Take a snapshot of a volume, as an image; its VM keeps running
    Snapshot {
        /// Name or id of the volume
        volume: String,
        /// Name of the image
        name: String,
    },
    /// Make a new volume with the same contents, by way of a snapshot of that name
    Clone {
        /// Name or id of the volume
        volume: String,
        /// Name of the new volume
        name: String,
        /// VM that gets it
        #[arg(long)]
        vm: Option<String>,
    },
    /// Revert a volume to a snapshot; its present contents become a snapshot that expires
    Revert {
        /// Name or id of the volume; its VM has to be stopped
        volume: String,
        /// Name or id of the image
        snapshot: String,
        /// Accept a snapshot or copy of another volume
        #[arg(long)]
        force: bool,
        /// Give up the present contents, instead of keeping them like an entry of the trash
        #[arg(long)]
        purge: bool,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Continue with a damaged replica when no intact one is left; the writes that it lacks are lost
    Accept {
        /// Name or id of the volume; its VM has to be stopped
        volume: String,
        /// Name or id of the replica's node
        #[arg(value_name = "NODE")]
        server: String,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Verify all replicas against their checksums, repair damaged blocks, and wait for the result
    #[command(visible_alias = "scrub")]
    Check {
        /// Name or id of the volume; its VM keeps running
        volume: String,
    },
    /// Replace the blocks that no replica has intact with zeros, so that the guest can continue; their data is lost
    ZeroDamaged {
        /// Name or id of the volume
        volume: String,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Limit the reads and writes of a volume; needs an operator
    #[command(group(clap::ArgGroup::new("limits").required(true).multiple(true)))]
    Limit {
        /// Name or id of the volume
        volume: String,
        /// The most requests in a second; 0 removes the limit
        #[arg(long, value_name = "COUNT", group = "limits")]
        iops: Option<u32>,
        /// The most MiB in a second; 0 removes the limit
        #[arg(long, value_name = "MIB", group = "limits")]
        mib_per_second: Option<u32>,
    },
    /// Export a volume to a raw disk file; its VM keeps running
    Export {
        /// Name or id of the volume
        volume: String,
        /// The file; it must not exist yet
        file: PathBuf,
    },
    /// Offer a volume to a physical machine over iSCSI, at an address that fails over
    ExportIscsi(super::iscsi::Create),
    /// Where its replicas are, and why there are no more: the reason for each node, and the remedy
    Explain {
        /// Name or id of the volume
        volume: String,
    },
    /// Encrypt a volume or share with the data of its image, one replica at a time; it stays in use
    Encrypt {
        /// Name or id of the volume
        volume: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Change the number of replicas
    Replicas {
        /// Name or id of the volume
        volume: String,
        /// Number of replicas
        #[arg(value_parser = clap::value_parser!(u8).range(1..=3))]
        count: u8,
        #[command(flatten)]
        consent: Consent,
    },
}

fn copy(replica: &VolumeReplica) -> String {
    if replica.up && !replica.in_sync && replica.format.is_none() {
        let why = replica.disk_fault.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        return format!("{} (not created yet{why})", replica.node.name);
    }

    if let Some(disk) = &replica.disk
        && let Some(why) = &replica.disk_fault
    {
        return format!("{} (its disk {disk} cannot be used: {why})", replica.node.name);
    }

    let how = match (replica.up, replica.in_sync) {
        (true, true) => "in sync",
        (true, false) => "being resynced",
        (false, true) => "in sync, but its server is down",
        (false, false) => "stale, and its server is down",
    };
    format!("{} ({how})", replica.node.name)
}

impl Shown for Volume {
    const COLUMNS: [&str; 3] = ["SIZE", "REPLICAS", "VM"];
    const CREATE: &str = "volume create NAME --size 20GiB --vm VM";
    const HOLDS_DATA: bool = true;
    const NEEDS_YES: bool = false;

    fn columns(&self) -> [String; 3] {
        let current = self.replicas.iter().filter(|replica| replica.in_sync && replica.up).count();
        let user = if self.share.is_some() { "(share)".into() } else { name_of(self.vm.as_ref()) };
        let copies = if self.restoring {
            "restoring".into()
        } else {
            format!("{current} of {}", self.wanted_replicas)
        };
        [mib(self.size_mib), copies, user]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let [size, copies, vm] = self.columns();
        let mut rows = vec![
            ("size", size),
            ("in-sync replicas", copies),
            ("on", self.replicas.iter().map(copy).collect::<Vec<_>>().join(", ")),
            ("image", name_of(self.image.as_ref())),
            ("encrypted", crate::commands::city::encryption::state(self.encryption)),
        ];

        rows.extend(self.snapshots_mib.map(|size| ("snapshots", format!("{} in each replica", mib(size)))));
        rows.extend(self.former_contents.as_ref().map(|image| ("former contents", image.name.clone())));
        rows.extend(super::volume_check::details(self));

        match &self.share {
            Some(exported) => rows.extend(share::details(self, exported)),
            None => rows.extend([
                ("vm", vm),
                ("boots the vm", yes_no(self.boots)),
                ("written on", name_of(self.written_on.as_ref())),
            ]),
        }

        rows
    }
}

/// With `--wait`, waits until a share or an exported volume responds again after a change.
pub(super) async fn wait_until_served(app: &App, volume: &str) -> Result<()> {
    if !app.global.wait {
        return Ok(());
    }
    let client = app.client().await?;
    wait::works(app, client, &client.get_resource::<Volume>(volume, app.within(volume).as_deref()).await?)
        .await
}

async fn confirm(app: &App, volume: &str, change: &VolumeChange, consent: Consent) -> Result<()> {
    let project = app.within(volume);
    let send =
        async |client: &Client| client.change_resource::<Volume>(volume, project.as_deref(), change).await;
    let question = format!("Change volume {volume}?");
    app.confirm_disruption(&question, consent, send).await
}

/// Changes a volume. With `--wait` it returns when the replicas are in sync.
async fn change_replicas(app: &App, volume: &str, change: VolumeChange) -> Result<()> {
    let client = app.client().await?;
    let changed = client.change_resource::<Volume>(volume, app.within(volume).as_deref(), &change).await?;
    show_when_ready(app, changed).await
}

pub(crate) async fn start_revert(
    app: &App,
    volume: &str,
    change: &VolumeChange,
    yes: bool,
) -> Result<Resource<Volume>> {
    let question = format!("Revert volume {volume} to {}?", change.image.as_deref().unwrap_or_default());
    let project = app.within(volume);
    let revert =
        async |client: &Client| client.change_resource::<Volume>(volume, project.as_deref(), change).await;
    app.confirm_change(&question, yes || !terminal::is_there(), revert).await
}

pub(crate) async fn await_revert(app: &App, mut changed: Resource<Volume>) -> Result<()> {
    if changed.spec.restoring {
        changed = crate::commands::vm::snapshot::reverted(&changed.id, app).await?;
    }
    show_when_ready(app, changed).await
}

async fn show_when_ready(app: &App, changed: Resource<Volume>) -> Result<()> {
    let client = app.client().await?;
    let changed = if app.global.wait { wait::volume(app, client, &changed.id).await? } else { changed };
    app.out.data(&changed, super::show)
}

async fn vm_of(app: &App, volume: &str) -> Result<Option<String>> {
    let found = app.client().await?.get_resource::<Volume>(volume, app.within(volume).as_deref()).await?;
    Ok(found.spec.vm.map(|vm| vm.id))
}

/// Fails if the volume is attached to another running VM, which would lose the disk if it were attached to `vm`.
async fn is_free_for(app: &App, volume: &str, vm: &str) -> Result<()> {
    let client = app.client().await?;
    let found = client.get_resource::<Volume>(volume, app.within(volume).as_deref()).await?.spec;
    let Some(has) = found.vm.filter(|has| !found.boots && has.name != vm && has.id != vm) else {
        return Ok(());
    };
    if client.get_vm(&has.id, None).await?.phase == VmPhase::Stopped {
        return Ok(());
    }

    Err(CliError::new(Exit::Refused, "in_use", format!("volume {volume} is in use by vm {}", has.name))
        .remedy(format!("Unmount it in that guest, then: scpctl volume detach {volume} --wait")))
}

async fn create_as(app: &App, order: &VolumeCreate, is_protected: bool) -> Result<()> {
    show_created(app, order, super::create_protected::<Volume>(app, order, is_protected).await?).await
}

async fn show_created(app: &App, order: &VolumeCreate, made: Resource<Volume>) -> Result<()> {
    let client = app.client().await?;
    explain::warn_if_unplaceable::<Volume>(&made.id, app).await;
    taken_up(app, order.vm.as_deref()).await?;
    let made = if app.global.wait { wait::volume(app, client, &made.id).await? } else { made };
    app.out.data(&made, super::show)
}

async fn clone(app: &App, volume: &str, name: &str, vm: Option<String>) -> Result<()> {
    let order = VolumeCreate { name: name.into(), project: app.project(), vm, ..Default::default() };
    show_created(app, &order, copies::clone(app, volume, order.clone(), false).await?).await
}

async fn encrypt(app: &App, volume: &str, consent: Consent) -> Result<()> {
    let client = app.client().await?;
    let change = VolumeChange { encrypt: true, ..VolumeChange::default() };
    confirm(app, volume, &change, consent).await?;

    let mut changed =
        client.change_resource::<Volume>(volume, app.within(volume).as_deref(), &change).await?;
    if app.global.wait {
        changed = wait::until(app, "the volume", &format!("scpctl volume show {volume}"), async || {
            let found = client.get_resource::<Volume>(&changed.id, None).await?;
            let is_done = found.spec.encryption == EncryptionState::Encrypted;
            let progress = super::volume_check::conversion(&found.spec);
            let state = progress.unwrap_or_else(|| "its replicas are being encrypted".into());
            Ok(if is_done { Ok(found) } else { Err(state) })
        })
        .await?;
    }

    app.out.data(&changed, super::show)
}

async fn accept(app: &App, volume: &str, node: &str, yes: bool) -> Result<()> {
    let question = format!("Continue volume {volume} with its replica on {node}?");
    let project = app.within(volume);
    let accept = async |client: &Client| client.accept_replica(volume, project.as_deref(), node).await;
    let id = app.confirm_change(&question, yes, accept).await?.id;

    let client = app.client().await?;
    let remedy = format!("if too little of the file is left, restore a backup: scpctl backup list {volume}");
    let accepted = wait::until(app, volume, &remedy, async || {
        let found = client.get_resource::<Volume>(&id, None).await?;
        let replica = found
            .spec
            .replicas
            .iter()
            .find(|replica| replica.node.name == node || replica.node.id.starts_with(node));
        let defect = replica.and_then(|replica| replica.defect.clone());
        Ok(defect.map_or(Ok(found), |defect| Err(format!("the replica on {node} {defect}"))))
    })
    .await?;

    app.out.talk(format!("The replica on {node} is accepted. Check the file systems in the guest."));
    app.out.data(&accepted, super::show)
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let change =
        async |volume: &str, change: VolumeChange| super::change::<Volume>(app, volume, &change).await;
    match command {
        Command::Any(verb) => run_verb::<Volume>(verb, app).await,
        Command::Protection(command) => super::protect::<Volume>(command, app).await,
        Command::Create { name, size, from_image, vm, replicas, protect, unencrypted } => {
            let order = VolumeCreate {
                id: None,
                name: name.clone(),
                project: app.project(),
                size_mib: size.map(|size| size.mib_with_warning(app.out)),
                image: from_image.clone(),
                vm: vm.clone(),
                replicas: *replicas,
                encrypted: unencrypted.then_some(false),
                ..VolumeCreate::default()
            };
            create_as(app, &order, *protect).await
        }
        Command::Attach { volume, vm } => {
            is_free_for(app, volume, vm).await?;
            change(volume, VolumeChange { vm: Some(vm.clone()), ..VolumeChange::default() }).await?;
            taken_up(app, Some(vm)).await
        }
        Command::Detach { volume, consent } => {
            let vm = vm_of(app, volume).await?;
            let detach = VolumeChange { vm: Some(String::new()), ..VolumeChange::default() };
            confirm(app, volume, &detach, *consent).await?;
            change(volume, detach).await?;
            taken_up(app, vm.as_deref()).await
        }
        Command::Resize { volume, size } => {
            let size_mib = Some(size.mib_with_warning(app.out));
            change(volume, VolumeChange { size_mib, ..VolumeChange::default() }).await?;
            wait_until_served(app, volume).await?;
            taken_up(app, vm_of(app, volume).await?.as_deref()).await
        }
        Command::Snapshot { volume, name } => {
            let image = copies::snapshot(app, volume, name).await?;
            app.out.data(&image, crate::commands::image::show)
        }
        Command::Clone { volume, name, vm } => clone(app, volume, name, vm.clone()).await,
        Command::Revert { volume, snapshot, force, purge, yes } => {
            let image = Some(snapshot.clone());
            let change =
                VolumeChange { image, revert: true, force: *force, purge: *purge, ..VolumeChange::default() };
            await_revert(app, start_revert(app, volume, &change, *yes).await?).await
        }
        Command::Accept { volume, server, yes } => accept(app, volume, server, *yes).await,
        Command::Check { volume } => super::volume_check::run(app, volume).await,
        Command::ZeroDamaged { volume, yes } => super::volume_check::zero_damaged(app, volume, *yes).await,
        Command::Limit { volume, iops, mib_per_second } => {
            change(
                volume,
                VolumeChange { iops_limit: *iops, mib_per_s_limit: *mib_per_second, ..Default::default() },
            )
            .await
        }
        Command::Encrypt { volume, consent } => encrypt(app, volume, *consent).await,
        Command::Explain { volume } => explain::copies::<Volume>(volume, app).await,
        Command::ExportIscsi(order) => super::iscsi::create(order, app).await,
        Command::Export { volume, file } => copies::export(app, volume, file).await,
        Command::Replicas { volume, count, consent } => {
            let order = VolumeChange { replicas: Some(*count), ..VolumeChange::default() };
            confirm(app, volume, &order, *consent).await?;
            change_replicas(app, volume, order).await
        }
    }
}

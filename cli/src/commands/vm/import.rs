//! `scpctl vm import`: creates a VM from an OVA or OVF export.
//!
//! ```text
//! read the descriptor ─▶ flavor ─▶ dry run in the city ─▶ check digests ─▶ an image a disk ─▶ POST /v1/vm-imports
//! ```
//! Uploads take long, so a failed import leaves its images. Their label names their source, and a repeated import uses them.

use std::{collections::BTreeMap, fs::File, io, path::PathBuf};

use data_encoding::HEXLOWER;
use scp_client::v1::{self, ExportedVm as Machine, IMPORT_NAME_BYTES_MAX};
use scp_formats::ovf::{
    IMPORT_SOURCE_LABEL, descriptor,
    package::{Digests, Medium, Observer, Package},
};
use scp_model::Name;
use scp_workflow::flavor::fitting_flavor;
use sha2::{Digest, Sha256};

use super::{hardware, show};
use crate::{
    app::App,
    commands::{image, object::label, operation::follow, resource::security_group::rules},
    error::{CliError, Exit, Result},
    output::{Out, count, fields, mib, quoted},
    wait,
};

#[derive(Debug, clap::Args)]
pub struct Import {
    /// The .ova file, or the .ovf file with its disks beside it
    pub file: PathBuf,
    /// Name of the VM [default: its name in the file]
    #[arg(long)]
    pub name: Option<String>,
    /// Show the VM that the file describes, and create nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Create it without starting it
    #[arg(long)]
    pub stopped: bool,
    /// Size (name or id) [default: one with the processors and memory in the file]
    #[arg(long, short)]
    pub flavor: Option<String>,
    /// One of the sizes that an appliance offers [default: the appliance's own]
    #[arg(long, value_name = "ID")]
    pub configuration: Option<String>,
    /// Number of the disk to boot from, as --dry-run shows it
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub boot_disk: u16,
    /// Network of the first card; repeat it for the next ones [default: the project's own]
    #[arg(long)]
    pub network: Vec<String>,
    /// Its address in one of these networks; may be repeated [default: a free one]
    #[arg(long, value_delimiter = ',')]
    pub address: Vec<std::net::IpAddr>,
    /// Give the cards new MAC addresses, as a copy of a VM needs
    #[arg(long)]
    pub new_mac: bool,
    /// Security group, in place of `default`; may be repeated
    #[arg(long, value_name = "GROUP")]
    pub security_group: Vec<String>,
    /// Incoming traffic to allow: tcp:22, udp:5000-5010, icmp or any; several with commas
    #[arg(long, value_name = "PROTOCOL[:PORTS]", value_delimiter = ',')]
    pub allow: Vec<String>,
    /// Give it a floating IP
    #[arg(long)]
    pub public: bool,
    /// Number of replicas of its disks [default: 2]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3))]
    pub replicas: Option<u8>,
    /// Only in this zone
    #[arg(long)]
    pub zone: Option<String>,
    /// Labels, such as team=water; several with commas
    #[arg(long = "label", short = 'l', value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label::label)]
    pub labels: Vec<(String, Option<String>)>,
    #[command(flatten)]
    pub hardware: hardware::Options,
}

impl Observer for Out {
    fn say(&self, line: String) {
        self.talk(line);
    }

    fn checking(&self, file: io::Take<File>) -> Box<dyn io::Read> {
        match self.animated() {
            true => Box::new(image::bar(file.limit()).with_message("checking its digest").wrap_read(file)),
            false => Box::new(file),
        }
    }
}

pub async fn run(args: &Import, app: &App) -> Result<()> {
    let package = Package::open(&args.file)?;
    let machine = machine(args, &package)?;
    let media =
        machine.disks.iter().map(|disk| disk.file.as_ref().map(|file| package.medium(file)).transpose());
    let media: Vec<Option<Medium>> = media.collect::<std::result::Result<_, _>>()?;

    let cd = if args.hardware.cdrom.is_none() { machine.cd.as_ref() } else { None };
    let cd = cd.map(|file| package.medium(file)).transpose()?;
    let mut request = request(args, &machine, app)?;
    warn_before_upload(args, &machine, app);

    if args.dry_run {
        return app.out.data(&machine, describe);
    }
    if media[0].is_none() && cd.is_none() && args.hardware.cdrom.is_none() {
        return Err(CliError::usage("the VM's boot disk is blank, and it has no CD")
            .remedy("choose another disk with --boot-disk NUMBER, or an ISO image with --cdrom IMAGE"));
    }

    let without_network = request.vm.ports.split_off(args.network.len().max(1));
    super::addresses::assign(&mut request.vm.ports, &args.address, app).await?;
    request.vm.ports.extend(without_network);

    for member in media.iter().flatten().chain(&cd).flat_map(|medium| &medium.data) {
        let meta = std::fs::metadata(&member.file).map_err(|error| CliError::file(&member.file, &error))?;
        image::is_whole(&member.file, &meta)?;
    }
    request.vm.flavor = flavor(args, &machine, app).await?;
    submit(args, &v1::VmImport { dry_run: true, ..request.clone() }, app).await?;

    let digests = package.verify(media.iter().flatten().chain(&cd), &app.out)?;
    for ((disk, medium), number) in request.disks.iter_mut().zip(&media).zip(1..) {
        let Some(medium) = medium else { continue };
        let image = upload(medium, &format!("{}-disk{number}", machine.name), &digests, app).await?;
        if number == 1
            && let Some(why) = image.boot_obstacle
        {
            app.out
                .talk(format!("warning: the first disk may not boot: {why}. --boot-disk selects another."));
        }
        disk.image = Some(image.id);
    }

    if let Some(cd) = &cd {
        let image = upload(cd, &format!("{}-cd", machine.name), &digests, app).await?;
        request.vm.hardware.cdrom = Some(image.id);
    }

    let imported = submit(args, &request, app).await.map_err(|error| {
        error.because("the uploaded images remain, and the same import uses them when it is repeated")
    })?;
    let mut vm = imported.vm.ok_or_else(|| CliError::failed("the server's answer names no VM"))?;
    app.out.talk(format!("VM {} is imported ({}).", vm.name, vm.id));
    for note in &imported.notes {
        app.out.talk(note);
    }
    warn_after_import(args, &machine, &vm, app);

    if app.global.wait {
        let goal = if args.stopped { wait::Goal::Stopped } else { wait::Goal::Running };
        vm = wait::vm(app, app.client().await?, &vm.id, goal)
            .await?
            .expect("a VM that reached its phase is there");
    }

    app.out.data(&vm, show)
}

/// The indexes of the cards that were unplugged, and that have no `--network`.
fn unplugged(args: &Import, machine: &Machine) -> Vec<usize> {
    (args.network.len()..machine.cards.len()).filter(|at| machine.cards[*at].is_unplugged).collect()
}

/// Warns of differences from the original that the user should know before the upload.
fn warn_before_upload(args: &Import, machine: &Machine, app: &App) {
    for name in &machine.omitted_disks {
        app.out
            .talk(format!("warning: {name:?} is not imported: it is no hard disk with data in this export"));
    }

    for at in unplugged(args, machine) {
        app.out.talk(format!(
            "Card {} stays unplugged. To connect it: scpctl port set PORT --enabled true",
            at + 1
        ));
    }

    if machine.lacks_ahci_driver {
        app.out.talk(
            "warning: Windows before Vista has no AHCI (SATA) driver of its own, and there is no IDE here. Before the export, \
             install a driver for Intel ICH9 AHCI, or one for --disk-bus virtio",
        );
    }
}

async fn submit(args: &Import, request: &v1::VmImport, app: &App) -> Result<v1::VmImported> {
    let client = app.client().await?;
    let name = &request.vm.name;
    let error = match follow(app, async |client| client.import_vm(request).await).await {
        Ok(imported) => return Ok(imported),
        Err(error) => error,
    };
    if &*error.code == "name_taken" && client.get_vm(name, app.project().as_deref()).await.is_ok() {
        let file = quoted(&args.file.to_string_lossy());
        return Err(
            error.remedy(format!("to import a copy: scpctl vm import {file} --name {name}-2 --new-mac"))
        );
    }

    let is_about_mac = error.remedy.is_none() && error.why.iter().any(|why| why.starts_with("mac: "));
    if is_about_mac {
        return Err(error.remedy("repeat the import with --new-mac, or with another --network"));
    }
    Err(error)
}

/// Returns the VM described in the OVF file, with the name to import it under and with the selected boot disk first.
fn machine(args: &Import, package: &Package) -> Result<Machine> {
    let file = &package.descriptor;
    let mut machine = descriptor::read(&file.text()?, args.configuration.as_deref())
        .map_err(|why| CliError::usage(format!("{} cannot be imported: {why}", file.name)))?;
    let name = args.name.clone().unwrap_or_else(|| machine.name.clone());
    let unusable = |why: String| CliError::usage(format!("{name:?} cannot be the VM's name: {why}"));

    let checked = match Name::new(&name) {
        Ok(_) if name.len() > IMPORT_NAME_BYTES_MAX => {
            Err(format!("it has more than {IMPORT_NAME_BYTES_MAX} characters"))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    };
    checked.map_err(|why| unusable(why).remedy("give another: --name NAME"))?;
    machine.name = name;

    let total = machine.disks.len();
    let missing = || CliError::usage(format!("there is no disk {}: the VM has {total}", args.boot_disk));
    let up_to_boot_disk = machine.disks.get_mut(..usize::from(args.boot_disk)).ok_or_else(missing)?;
    up_to_boot_disk.rotate_right(1);
    Ok(machine)
}

fn describe(machine: &Machine) -> String {
    let firmware = match machine.firmware {
        Some(v1::Firmware::Uefi) if machine.secure_boot => "uefi, with Secure Boot",
        Some(v1::Firmware::Uefi) => "uefi",
        Some(v1::Firmware::Bios) => "bios",
        None => "detected from the boot disk",
    };

    let disks = machine.disks.iter().zip(1..).map(|(disk, number)| {
        let file = disk.file.as_ref().map_or("blank", |file| &file.name);
        let size = if disk.size_mib == 0 { "its size".into() } else { mib(disk.size_mib) };
        ("disk", format!("{number}: {size}, {file}"))
    });

    let cards = machine.cards.iter().zip(1..).map(|(card, number)| {
        let mac = card.mac.as_deref().unwrap_or("no MAC address");
        ("card", format!("{number}: {mac}, was in {}", card.network))
    });

    let about = [
        ("name", machine.name.clone()),
        ("vCPUs", machine.vcpus.to_string()),
        ("memory", mib(machine.memory_mib)),
        ("firmware", firmware.into()),
        ("TPM", if machine.tpm { "on" } else { "off" }.into()),
        ("clock", if machine.clock == v1::GuestClock::Local { "local" } else { "utc" }.into()),
    ];

    let cd = machine.cd.iter().map(|cd| ("CD", cd.name.clone()));
    fields(about.into_iter().chain(disks).chain(cd).chain(cards))
}

/// Builds the import request, without the flavor and the images.
fn request(args: &Import, machine: &Machine, app: &App) -> Result<v1::VmImport> {
    let cards = machine.cards.len().max(1);
    if args.network.len() > cards {
        let has = count(cards, "network card");
        return Err(CliError::usage(format!("the VM has {has}: give --network once for each at most")));
    }

    // Generate ascending port ids (UUID version 7). NICs are sorted by port id, so this preserves their original order.
    let port = |at: usize| v1::VmPort {
        id: Some(uuid::Uuid::now_v7().to_string()),
        network: args.network.get(at).cloned(),
        mac: if args.new_mac { None } else { machine.cards.get(at).and_then(|card| card.mac.clone()) },
        security_groups: Some(args.security_group.clone()).filter(|groups| !groups.is_empty()),
        ..Default::default()
    };

    let given = args.hardware.change();
    let has_secure_boot = machine.secure_boot && given.firmware != Some(v1::Firmware::Bios);
    let secure_boot = given.secure_boot.or(has_secure_boot.then_some(true));
    let exported_firmware = if secure_boot == Some(true) { None } else { machine.firmware };
    let hardware = v1::HardwareChange {
        firmware: given.firmware.or(exported_firmware),
        disk_bus: given.disk_bus.or(Some(v1::DiskBus::Sata)),
        nic_model: given.nic_model.or(Some(v1::NicModel::E1000e)),
        secure_boot,
        tpm: given.tpm.or(Some(machine.tpm)),
        clock: given.clock.or(Some(machine.clock)),
        cd_drive: given.cd_drive.or(machine.cd_drive.then_some(true)),
        ..given
    };

    let vm = v1::VmCreate {
        name: machine.name.clone(),
        project: app.project(),
        zone: args.zone.clone(),
        power: if args.stopped { v1::Power::Stopped } else { v1::Power::Running },
        ports: (0..cards).map(port).collect(),
        allow: rules(&args.allow, None),
        public: args.public,
        disk_replicas: args.replicas,
        labels: args.labels.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect(),
        hardware,
        ..Default::default()
    };

    let disks = machine.disks.iter().map(|disk| v1::ImportedDisk { size_mib: disk.size_mib, image: None });
    let disabled_ports =
        unplugged(args, machine).into_iter().filter_map(|at| vm.ports[at].id.clone()).collect();
    Ok(v1::VmImport { vm, disks: disks.collect(), disabled_ports, clone_of: None, dry_run: false })
}

fn found<T, E: Into<CliError>>(answer: std::result::Result<T, E>) -> Result<Option<T>> {
    match answer.map_err(Into::into) {
        Err(error) if error.exit == Exit::NotFound => Ok(None),
        other => other.map(Some),
    }
}

async fn flavor(args: &Import, machine: &Machine, app: &App) -> Result<String> {
    if let Some(flavor) = &args.flavor {
        return Ok(flavor.clone());
    }

    let vcpus = machine.vcpus;
    let memory_mib = machine.memory_mib;
    let disk_mib = machine.disks[0].size_mib;
    fitting_flavor(v1::Resources { vcpus, memory_mib, disk_mib }, "choose one with --flavor, or ask", app)
        .await
}

/// Returns a fingerprint that changes when the medium's files do.
fn fingerprint(medium: &Medium) -> Result<String> {
    let mut hash = Sha256::new();
    for member in &medium.data {
        let identity =
            std::fs::canonicalize(&member.file).and_then(|path| Ok((path.metadata()?.modified()?, path)));
        let identity = identity.map_err(|error| CliError::file(&member.file, &error))?;
        hash.update(format!("{identity:?} {:?}\n", member.range));
    }

    Ok(HEXLOWER.encode(&hash.finalize()[..16]))
}

async fn upload(medium: &Medium, name: &str, digests: &Digests, app: &App) -> Result<v1::Image> {
    let client = app.client().await?;
    let local_fingerprint = fingerprint(medium)?;

    // Prefer the file's digest for the image's source label, because it also matches a copy of the file at
    // another path. The web console computes the same label.
    let content =
        medium.digest(digests).map(|digest| HEXLOWER.encode(&Sha256::digest(digest.to_string())[..16]));
    let source = content.unwrap_or_else(|| local_fingerprint.clone());
    if let Some(earlier) = found(client.get_image(name, app.project().as_deref()).await)? {
        let earlier_source = earlier.labels.get(IMPORT_SOURCE_LABEL);
        if earlier_source.is_some_and(|label| [&source, &local_fingerprint].contains(&label)) {
            app.out.talk(format!("Image {name} is there from an earlier import of this file."));
            return Ok(earlier);
        }

        return Err(CliError::new(
            Exit::Refused,
            "name_taken",
            format!("there is another image {name} already"),
        )
        .remedy(format!("give the VM another --name, or delete the image: scpctl image delete {name}")));
    }

    let about = v1::ImageUpload { name: name.into(), project: app.project(), ..Default::default() };
    let (parts, _temporary) = medium.unpacked(&app.out)?;
    let image = image::send(app, &parts, &medium.data[0].name, &about).await?;
    let labels = BTreeMap::from([(IMPORT_SOURCE_LABEL.to_owned(), Some(source))]);
    client.label::<v1::Image>("images", &image.id, None, &labels).await?;
    Ok(image)
}

/// Prints what was not imported from the original VM, and the next step.
fn warn_after_import(args: &Import, machine: &Machine, vm: &v1::Vm, app: &App) {
    if machine.tpm && vm.hardware.tpm {
        app.out.talk("warning: its TPM is new and empty; an encrypted disk will ask for its recovery key");
    }
    if !args.new_mac && machine.cards.iter().any(|card| card.mac.is_none()) {
        app.out.talk("warning: the export lacks a card's MAC address, so the card has a new one");
    }

    if machine.has_properties {
        app.out.talk(
            "warning: the appliance's OVF properties are not passed to it; configure it on its console",
        );
    }

    if args.stopped {
        app.out.talk(format!("Shut the original down, then: scpctl vm start {}", vm.name));
    }
}

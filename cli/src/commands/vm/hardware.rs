//! `scpctl vm hardware`, `insert` and `eject`, and the hardware options of `vm create`.

use clap::ValueEnum;
use scp_client::{client::Client, v1};

use super::Name;
use crate::{app::App, error::Result, output::fields, terminal, wait};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Firmware {
    Bios,
    Uefi,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DiskBus {
    Virtio,
    Sata,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum NicModel {
    Virtio,
    E1000e,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Clock {
    Utc,
    Local,
    Zone(String),
}

fn clock(text: &str) -> std::result::Result<Clock, scp_model::Text> {
    match text.to_ascii_lowercase().as_str() {
        "utc" => Ok(Clock::Utc),
        "local" | "localtime" => Ok(Clock::Local),
        _ => scp_formats::time_zone::checked(text).map(Clock::Zone),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Boot {
    Disk,
    #[value(alias = "cd")]
    Cdrom,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    #[value(aliases = ["true", "yes"])]
    On,
    #[value(aliases = ["false", "no"])]
    Off,
}

#[derive(Debug, Default, clap::Args)]
#[group(id = "hardware_options")]
pub struct Options {
    /// Firmware; a new VM has that of its image
    #[arg(long, value_enum)]
    pub firmware: Option<Firmware>,
    /// Bus of its disks; sata for a guest without virtio drivers
    #[arg(long, value_enum, value_name = "BUS")]
    pub disk_bus: Option<DiskBus>,
    /// Model of its network cards; e1000e for a guest without virtio drivers
    #[arg(long, value_enum, value_name = "MODEL")]
    pub nic_model: Option<NicModel>,
    /// UEFI that starts only signed boot loaders
    #[arg(long, value_enum, value_name = "on|off", num_args = 0..=1, default_missing_value = "on", require_equals = true, hide_possible_values = true)]
    pub secure_boot: Option<Switch>,
    /// A TPM 2.0
    #[arg(long, value_enum, value_name = "on|off", num_args = 0..=1, default_missing_value = "on", require_equals = true, hide_possible_values = true)]
    pub tpm: Option<Switch>,
    /// Time of its hardware clock: utc, local (the city's time zone) or a zone such as Europe/Madrid; Windows expects one of the last two
    #[arg(long, value_parser = clock)]
    pub clock: Option<Clock>,
    /// A CD drive, into which `vm insert` puts ISO images
    #[arg(long, value_enum, value_name = "on|off", num_args = 0..=1, default_missing_value = "on", require_equals = true, hide_possible_values = true)]
    pub cd_drive: Option<Switch>,
    /// ISO image to put into its CD drive (name or id)
    #[arg(long, value_name = "IMAGE")]
    pub cdrom: Option<String>,
    /// Device to boot from first; the other one is tried next
    #[arg(long, value_enum, value_name = "DEVICE")]
    pub boot: Option<Boot>,
}

impl Options {
    pub fn change(&self) -> v1::HardwareChange {
        let is_on = |switch: Switch| switch == Switch::On;
        v1::HardwareChange {
            firmware: self.firmware.map(|firmware| match firmware {
                Firmware::Bios => v1::Firmware::Bios,
                Firmware::Uefi => v1::Firmware::Uefi,
            }),
            disk_bus: self.disk_bus.map(|bus| match bus {
                DiskBus::Virtio => v1::DiskBus::Virtio,
                DiskBus::Sata => v1::DiskBus::Sata,
            }),
            nic_model: self.nic_model.map(|model| match model {
                NicModel::Virtio => v1::NicModel::Virtio,
                NicModel::E1000e => v1::NicModel::E1000e,
            }),
            secure_boot: self.secure_boot.map(is_on),
            tpm: self.tpm.map(is_on),
            clock: self.clock.as_ref().map(|clock| match clock {
                Clock::Utc => v1::GuestClock::Utc,
                Clock::Local | Clock::Zone(_) => v1::GuestClock::Local,
            }),
            time_zone: match &self.clock {
                Some(Clock::Zone(zone)) => Some(zone.clone()),
                Some(Clock::Utc | Clock::Local) | None => None,
            },
            cd_drive: self.cd_drive.map(is_on),
            cdrom: self.cdrom.clone(),
            boot: self.boot.map(|boot| match boot {
                Boot::Disk => v1::BootDevice::Disk,
                Boot::Cdrom => v1::BootDevice::Cdrom,
            }),
            update_cas: None,
        }
    }
}

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show or change the hardware of a VM: firmware, disk bus, network cards, TPM, clock, CD drive
    ///
    /// Firmware, Secure Boot, TPM and disk bus change only while the VM is stopped.
    /// A CD changes immediately, and the rest at the guest's next start.
    /// Example: scpctl vm hardware web --cdrom rescue --boot cdrom
    #[command(verbatim_doc_comment)]
    Hardware {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        options: Options,
        /// Add Microsoft's CAs of 2023 to Secure Boot at the next start; suspend BitLocker first
        #[arg(long)]
        update_cas: bool,
        /// Do not ask before a TPM is removed, or CAs are added
        #[arg(long, short)]
        yes: bool,
    },
    /// Put an ISO image into the CD drive of a VM
    Insert {
        #[command(flatten)]
        name: Name,
        /// Name or id of the image
        image: String,
    },
    /// Take the ISO image out of the CD drive of a VM
    Eject(Name),
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let cd = |image: &str| v1::HardwareChange { cdrom: Some(image.to_owned()), ..Default::default() };
    let (Name { name }, hardware, yes) = match command {
        Command::Hardware { name, options, update_cas, yes } => {
            (name, v1::HardwareChange { update_cas: update_cas.then_some(true), ..options.change() }, *yes)
        }
        Command::Insert { name, image } => (name, cd(image), false),
        Command::Eject(name) => (name, cd(""), false),
    };

    let client = app.client().await?;
    let before = client.get_vm(name, app.within(name).as_deref()).await?;
    if hardware.is_empty() {
        return app.out.data(&before.hardware, show);
    }

    let loses_tpm = before.hardware.tpm && hardware.tpm == Some(false);
    let updates_cas = hardware.update_cas.is_some();
    let request = v1::VmChange { hardware, ..Default::default() };
    let change = async |client: &Client| client.change_vm(&before.id, None, &request).await;
    if loses_tpm && terminal::is_there() {
        app.confirm(&format!("Remove the TPM of VM {}?", before.name), yes, &change).await?;
    } else if updates_cas && before.hardware.tpm && terminal::is_there() {
        app.confirm(&format!("Add the CAs of 2023 to VM {}?", before.name), yes, &change).await?;
    }

    let vm = change(client).await?;
    let is_running = vm.power == v1::Power::Running;
    let unchanged = v1::Hardware { cdrom: vm.hardware.cdrom.clone(), ..before.hardware };
    if is_running && (updates_cas || vm.hardware != unchanged) {
        app.out.talk(format!(
            "The guest has this hardware from its next start on: scpctl vm reboot {}",
            vm.name
        ));
    }

    if app.global.wait {
        let goal = if is_running { wait::Goal::Running } else { wait::Goal::Stopped };
        wait::vm(app, client, &vm.id, goal).await?;
    }

    app.out.data(&vm.hardware, show)
}

fn show(hardware: &v1::Hardware) -> String {
    fields(all_rows(hardware))
}

/// The hardware rows of `vm show`. Only settings that differ from the defaults for cloud images are listed.
pub fn rows(hardware: &v1::Hardware) -> impl Iterator<Item = (&'static str, String)> + use<> {
    let pairs = all_rows(hardware).into_iter().zip(all_rows(&v1::Hardware::default()));
    pairs.filter(|(row, default)| row != default).map(|(row, _)| row)
}

fn all_rows(hardware: &v1::Hardware) -> [(&'static str, String); 8] {
    let firmware = match hardware.firmware {
        v1::Firmware::Bios => "bios",
        v1::Firmware::Uefi => "uefi",
    };

    let disk_bus = match hardware.disk_bus {
        v1::DiskBus::Virtio => "virtio",
        v1::DiskBus::Sata => "sata",
    };

    let nic_model = match hardware.nic_model {
        v1::NicModel::Virtio => "virtio",
        v1::NicModel::E1000e => "e1000e",
    };

    let tpm = match (hardware.tpm, hardware.tpm_encrypted) {
        (false, _) => "off",
        (true, false) => "on, not encrypted",
        (true, true) => "on, encrypted",
    };

    let clock = match (hardware.clock, &hardware.time_zone) {
        (v1::GuestClock::Utc, _) => "utc".to_owned(),
        (v1::GuestClock::Local, None) => "local".to_owned(),
        (v1::GuestClock::Local, Some(zone)) => format!("local ({zone})"),
    };

    let drive = if hardware.cd_drive { "empty" } else { "none" };
    let boot = match hardware.boot {
        v1::BootDevice::Disk => "disk",
        v1::BootDevice::Cdrom => "cdrom, then disk",
    };

    let secure_boot = match &hardware.secure_boot_warning {
        Some(warning) => format!("on; {warning}"),
        None => if hardware.secure_boot { "on" } else { "off" }.into(),
    };
    [
        ("firmware", firmware),
        ("secure boot", &secure_boot),
        ("TPM", tpm),
        ("disk bus", disk_bus),
        ("NIC model", nic_model),
        ("clock", &clock),
        ("CD drive", hardware.cdrom.as_ref().map_or(drive, |image| image.name.as_str())),
        ("boot", boot),
    ]
    .map(|(name, value)| (name, value.to_owned()))
}

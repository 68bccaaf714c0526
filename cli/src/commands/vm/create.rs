//! `scpctl vm create`: builds the request from the arguments and prints the result.

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use data_encoding::BASE64;
use scp_client::v1;

use super::{hardware, rows, show};
use crate::{
    app::App,
    commands::{object::label, resource::security_group::rules},
    error::{CliError, Result},
    output::Out,
    quantity, sshkey, terminal, user_data, wait,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Restart {
    /// Start it again however it ended
    Always,
    /// Start it again after a crash; respect a shutdown from inside
    OnFailure,
    /// Leave it as it is
    Never,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Disk {
    /// It is on several servers, and goes with the VM
    Lasting,
    /// It is lost: the VM restarts from its image
    Ephemeral,
}

#[derive(Debug, clap::Args)]
pub struct Create {
    /// Name of the VM; with --count, NAME-1, NAME-2, …
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Image to start from (name or id); with --cdrom alone, the disk is blank
    #[arg(long, short, required_unless_present_any = ["boot_volume", "cdrom"])]
    pub image: Option<String>,
    /// Existing volume to boot from, in place of an image and a new disk
    #[arg(long, value_name = "VOLUME", conflicts_with_all = ["image", "disk", "disk_size", "replicas"])]
    pub boot_volume: Option<String>,
    /// Existing volume to attach; may be repeated
    #[arg(long)]
    pub volume: Vec<String>,
    /// Delete the volumes of --boot-volume and --volume with the VM
    #[arg(long)]
    pub delete_volumes: bool,
    /// Existing port to attach (name or id); may be repeated
    #[arg(long)]
    pub port: Vec<String>,
    /// Size (name or id) [default: small, or the smallest that the image fits]
    #[arg(long, short)]
    pub flavor: Option<String>,
    /// SSH key to let in (name or id); may be repeated
    #[arg(long, short, visible_alias = "key")]
    pub keypair: Vec<String>,
    /// Give it a floating IP
    #[arg(long)]
    pub public: bool,
    /// Incoming traffic to allow: tcp:22, udp:5000-5010, icmp or any; several with commas
    #[arg(long, value_name = "PROTOCOL[:PORTS]", value_delimiter = ',')]
    pub allow: Vec<String>,
    /// Network to connect it to; may be repeated [default: the project's own]
    #[arg(long)]
    pub network: Vec<String>,
    /// Its address in one of these networks; may be repeated [default: a free one]
    #[arg(long, value_delimiter = ',', conflicts_with = "count")]
    pub address: Vec<std::net::IpAddr>,
    /// Security group, in place of `default`; may be repeated
    #[arg(long, value_name = "GROUP")]
    pub security_group: Vec<String>,
    /// Where its public address is from; needed where there are several
    #[arg(long, value_name = "NETWORK", requires = "public")]
    pub external_network: Option<String>,
    /// What happens to its disk when its server is lost
    #[arg(long, value_enum, default_value_t = Disk::Lasting)]
    pub disk: Disk,
    /// Size of its disk, for example 20GiB [default: the flavor's]
    #[arg(long, value_name = "SIZE", value_parser = quantity::disk)]
    pub disk_size: Option<quantity::Disk>,
    /// Number of replicas of its disk [default: 2]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=3))]
    pub replicas: Option<u8>,
    /// cloud-init user data; - reads it from stdin
    #[arg(long, value_name = "FILE")]
    pub user_data: Option<PathBuf>,
    /// File with a password for root, which cloud-init sets; - reads it from stdin
    #[arg(long, value_name = "FILE")]
    pub root_password_file: Option<PathBuf>,
    /// Keep cloud-init from growing the root partition to the size of the disk
    #[arg(long)]
    pub keep_partitions: bool,
    /// Only in this zone
    #[arg(long)]
    pub zone: Option<String>,
    /// Labels, such as team=water; several with commas
    #[arg(long = "label", short = 'l', value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label::label)]
    pub labels: Vec<(String, Option<String>)>,
    /// VMs of one group never share a node
    #[arg(long, value_name = "GROUP")]
    pub anti_affinity: Option<String>,
    /// VMs of one group always share a node
    #[arg(long, value_name = "GROUP", conflicts_with = "anti_affinity")]
    pub affinity: Option<String>,
    /// Restart policy: what to do when the guest shuts down or crashes
    #[arg(long, value_enum, default_value_t = Restart::OnFailure)]
    pub restart: Restart,
    /// Create it without starting it
    #[arg(long)]
    pub stopped: bool,
    /// Protect it against deletion
    #[arg(long)]
    pub protect: bool,
    /// How many
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub count: u16,
    #[command(flatten)]
    pub hardware: hardware::Options,
}

pub async fn run(order: &Create, app: &App) -> Result<()> {
    let client = app.client().await?;
    let mut base = request(order, app.project(), app.out)?;
    super::addresses::assign(&mut base.ports, &order.address, app).await?;

    let mut created = Vec::new();
    for number in 1..=order.count {
        let name = if order.count == 1 { order.name.clone() } else { format!("{}-{number}", order.name) };
        // The client chooses the ID, so that a retry after a lost response creates the same VM.
        let id = Some(uuid::Uuid::now_v7().to_string());
        let request = v1::VmCreate { id, name: name.clone(), ..base.clone() };
        let query = v1::CreateQuery { protected: order.protect.then_some(true), quiet: None };

        match client.create_with::<v1::Vm>("vms", &request, query).await {
            Ok(vm) => {
                app.out.talk(format!("VM {} is created ({}).", vm.name, vm.id));
                print_hostname(&vm.name, app.out);
                created.push(vm);
            }
            Err(error) => {
                return Err(report_partial_failure(&name, order.count, error.into(), &created, app.out));
            }
        }
    }

    let has_login =
        !order.keypair.is_empty() || order.user_data.is_some() || order.root_password_file.is_some();
    if !has_login && order.hardware.cdrom.is_none() {
        app.out.talk(
            "warning: without --keypair and --user-data nobody can log in, unless the image has a password of its own",
        );
    }

    if app.global.wait {
        let target = if order.stopped { wait::Goal::Stopped } else { wait::Goal::Running };
        for vm in &mut created {
            *vm = wait::vm(app, client, &vm.id, target).await?.expect("a VM that reached its phase is there");
        }
    } else if let [vm] = created.as_slice() {
        if order.stopped {
            app.out.talk(format!("It stays stopped until: scpctl vm start {}", vm.name));
        } else {
            app.out.talk(format!("It is starting; see it with: scpctl vm show {}", vm.name));
        }
    }

    match created.as_slice() {
        [vm] => app.out.data(vm, show),
        many => app.out.data(&many, |vms| rows(vms)),
    }
}

/// Builds the error for a failure partway through creating several VMs, and prints the VMs that were already created.
fn report_partial_failure(name: &str, count: u16, error: CliError, created: &[v1::Vm], out: Out) -> CliError {
    if created.is_empty() {
        return error;
    }
    if let Err(error) = out.data(&created, |vms| rows(vms)) {
        return error;
    }

    let rest = usize::from(count) - created.len();
    error.because(format!(
        "{} of {count} are made and stay; {name} and what comes after it are not ({rest})",
        created.len()
    ))
}

/// Prints the guest's host name, which can only have letters, digits and hyphens.
fn print_hostname(name: &str, out: Out) {
    if let Ok(name) = scp_model::Name::new(name)
        && let inside = name.hostname()
        && inside != name
    {
        out.talk(format!("It is called {inside} inside: {name} is no host name."));
    }
}

fn request(order: &Create, project: Option<String>, out: Out) -> Result<v1::VmCreate> {
    for name in &order.keypair {
        check_keypair_name(name)?;
    }

    let password_file = order.root_password_file.as_deref();
    if [order.user_data.as_deref(), password_file].iter().all(|file| *file == Some(Path::new("-"))) {
        return Err(CliError::usage("--user-data and --root-password-file cannot both read stdin")
            .remedy("give one of them a file"));
    }

    let user_data = order.user_data.as_deref().map(|file| user_data::read(file, out)).transpose()?;
    let root_password =
        password_file.map(|file| terminal::password("Password of root", Some(file), out)).transpose()?;

    let volume = |name: &String| v1::VmVolume { volume: name.clone(), delete_with_vm: order.delete_volumes };
    let existing =
        order.port.iter().map(|port| v1::VmPort { port: Some(port.clone()), ..Default::default() });

    Ok(v1::VmCreate {
        id: None,
        name: String::new(),
        project,
        flavor: order.flavor.clone().unwrap_or_default(),
        image: order.image.clone().unwrap_or_default(),
        hardware: order.hardware.change(),
        keypairs: order.keypair.clone(),
        user_data_base64: user_data.map(|bytes| BASE64.encode(&bytes)),
        zone: order.zone.clone(),
        anti_affinity: order.anti_affinity.clone(),
        affinity: order.affinity.clone(),
        boot_volume: order.boot_volume.as_ref().map(volume),
        volumes: order.volume.iter().map(volume).collect(),
        root_password,
        keep_partitions: order.keep_partitions,
        restart: match order.restart {
            Restart::Always => v1::RestartPolicy::Always,
            Restart::OnFailure => v1::RestartPolicy::OnFailure,
            Restart::Never => v1::RestartPolicy::Never,
        },
        power: if order.stopped { v1::Power::Stopped } else { v1::Power::Running },
        ports: existing.chain(ports(order)).collect(),
        allow: rules(&order.allow, None),
        public: order.public,
        external_network: order.external_network.clone(),
        ephemeral_disk: order.disk == Disk::Ephemeral,
        disk_replicas: order.replicas,
        disk_mib: order.disk_size.map(|size| size.mib_with_warning(out)),
        labels: order.labels.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect(),
    })
}

/// Returns a port in each named network. An empty list selects the default.
fn ports(order: &Create) -> Vec<v1::VmPort> {
    let security_groups = Some(order.security_group.clone()).filter(|groups| !groups.is_empty());
    let port =
        |network| v1::VmPort { network, security_groups: security_groups.clone(), ..Default::default() };
    match (order.network.as_slice(), &security_groups) {
        ([], None) => Vec::new(),
        ([], Some(_)) => vec![port(None)],
        (networks, _) => networks.iter().map(|network| port(Some(network.clone()))).collect(),
    }
}

/// Refuses a public key, or its file name, where the name of a keypair is expected. Users who know ssh make
/// this mistake.
fn check_keypair_name(text: &str) -> Result<()> {
    let path = Path::new(text);
    if scp_model::Name::new(text).is_ok() || sshkey::read_public(path).is_err() {
        return Ok(());
    }

    Err(CliError::usage("--keypair takes the name of a key that the city knows, not the key").remedy(
        format!(
            "give the city the key once: scpctl keypair create me --public-key '{text}'; then: --keypair me"
        ),
    ))
}

//! This server's configuration: flags, or the same settings in a TOML file.
//!
//! A flag overrides the file, and the file overrides the default. The configuration is not replicated; the
//! settings that other nodes need are in the node's profile.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use clap::Parser;
use scp_client::{input::text, local::SOCKET_PATH};
use scp_model::{Country, Name};
use scp_network::OvsOptions;
use serde::Deserialize;

/// UDP port of the mesh.
pub const MESH_PORT: u16 = 7600;
/// TCP port of the HTTPS API.
pub const API_PORT: u16 = 8443;

/// Command line of `scpd`.
#[derive(Debug, Parser)]
#[command(name = "scpd", version, about = "One server of a Storm Cloud Platform city")]
pub struct Flags {
    /// TOML file with the same settings; flags override it
    #[arg(long, env = "SCPD_CONFIG")]
    pub config: Option<PathBuf>,
    /// Data directory of this node
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Address to listen on and to be reached at [default: that of the default route]
    #[arg(long)]
    pub listen: Option<IpAddr>,
    /// UDP port of the mesh [default: 7600]
    #[arg(long)]
    pub mesh_port: Option<u16>,
    /// TCP port of HTTPS [default: 8443]
    #[arg(long)]
    pub api_port: Option<u16>,
    /// Unix socket for this server's root
    #[arg(long)]
    pub socket: Option<PathBuf>,
    /// Name of the node [default: the host name]
    #[arg(long)]
    pub name: Option<Name>,
    /// Failure domain: a rack, a room, a site
    #[arg(long)]
    pub zone: Option<Name>,
    /// Country of the server, when it is not the city's (ISO 3166-1, two letters)
    #[arg(long)]
    pub country: Option<Country>,
    /// How VMs run [default: auto, by a probe]
    #[arg(long, value_enum)]
    pub accelerator: Option<Accelerator>,
    /// What carries tenant networks between servers [default: kernel]
    #[arg(long, value_enum)]
    pub network_driver: Option<NetworkDriver>,
    /// With Open vSwitch: an unused interface that gets a copy of this server's tunnel traffic, in clear text
    #[arg(long, value_name = "INTERFACE")]
    pub ovs_mirror: Option<String>,
    /// With Open vSwitch: an sFlow collector that gets samples of that traffic, in clear text
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub ovs_sflow: Option<SocketAddr>,
    /// libvirt connection
    #[arg(long)]
    pub libvirt_uri: Option<String>,
    /// Memory reserved for the server itself, in MiB [default: a sixteenth, from 1 GiB to 32 GiB]
    #[arg(long)]
    pub reserved_memory_mib: Option<u64>,
    /// Program that sends alerts by mail [default: /usr/sbin/sendmail]
    #[arg(long)]
    pub sendmail: Option<PathBuf>,
    /// Seconds that a critical warning must last before it is sent as an alert; the other delays of alerts are multiples of it [default: 20]
    #[arg(long, value_name = "SECONDS")]
    pub alert_after_s: Option<u64>,
    /// Logs as JSON lines
    #[arg(long)]
    pub log_json: bool,
}

/// How VMs run on this server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Accelerator {
    /// KVM if a probe guest runs with it, otherwise TCG.
    Auto,
    Kvm,
    Tcg,
    /// Run no VMs here.
    None,
}

/// The back end of this server's tunnels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum NetworkDriver {
    /// The kernel's VXLAN devices.
    Kernel,
    /// Open vSwitch.
    Ovs,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    data_dir: Option<PathBuf>,
    listen: Option<IpAddr>,
    mesh_port: Option<u16>,
    api_port: Option<u16>,
    socket: Option<PathBuf>,
    name: Option<Name>,
    zone: Option<Name>,
    country: Option<Country>,
    accelerator: Option<Accelerator>,
    network_driver: Option<NetworkDriver>,
    ovs_mirror: Option<String>,
    ovs_sflow: Option<SocketAddr>,
    libvirt_uri: Option<String>,
    reserved_memory_mib: Option<u64>,
    log_json: Option<bool>,
    sendmail: Option<PathBuf>,
    alert_after_s: Option<u64>,
}

/// The effective settings.
#[derive(Debug, Clone)]
pub struct Config {
    /// The file that the settings were read from, in addition to the flags.
    pub file: Option<PathBuf>,
    pub data_dir: PathBuf,
    pub mesh_address: SocketAddr,
    pub api_address: SocketAddr,
    pub socket: PathBuf,
    /// Starts the subprocess that reads tenants' files. That subprocess runs the `scpd` executable, so only
    /// `scpd` itself sets this.
    pub reader: Option<scp_api_core::reader::Program>,
    /// The web console, which only `scpd` itself embeds.
    pub console: Option<scp_server::Bundle>,
    /// The configured node name, zone and country. Any that is not configured keeps the value that the city has for this node.
    pub names: Names,
    pub accelerator: Accelerator,
    /// Open vSwitch options, or `None` if the network driver is `kernel`.
    pub ovs: Option<OvsOptions>,
    pub libvirt_uri: String,
    pub reserved_memory_mib: Option<u64>,
    pub log_json: bool,
    pub sendmail: PathBuf,
    pub alert_after_s: u64,
}

/// A server's name and location, as far as they were specified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    pub name: Option<Name>,
    pub zone: Option<Name>,
    pub country: Option<Country>,
}

impl Names {
    /// Fills in the absent names from `other`.
    pub fn or(self, other: Self) -> Self {
        Self {
            name: self.name.or(other.name),
            zone: self.zone.or(other.zone),
            country: self.country.or(other.country),
        }
    }
}

/// Delay before alerting, in seconds, so that a brief warning, as during the start of a new release, wakes
/// nobody. With the age of a probe and the polling, an outage is sent within 90 seconds.
const ALERT_AFTER_S: u64 = 20;

impl Config {
    /// Merges the flags, the configuration file and the defaults.
    pub fn load(flags: Flags) -> Result<Self> {
        let file = match &flags.config {
            Some(path) => read_file(path)?,
            None => File::default(),
        };

        let listen = match flags.listen.or(file.listen) {
            Some(address) if address.is_unspecified() => bail!(
                "--listen {address} is not an address that other servers can reach; name the one of this server"
            ),
            Some(address) => address,
            None => default_address()?,
        };

        let flag_names = Names { name: flags.name, zone: flags.zone, country: flags.country };
        let file_names = Names { name: file.name, zone: file.zone, country: file.country };
        let network_driver = flags.network_driver.or(file.network_driver).unwrap_or(NetworkDriver::Kernel);
        let ovs_options = OvsOptions {
            mirror: flags.ovs_mirror.or(file.ovs_mirror),
            sflow: flags.ovs_sflow.or(file.ovs_sflow),
        };

        let port = |flag: Option<u16>, file: Option<u16>, default| flag.or(file).unwrap_or(default);
        Ok(Self {
            file: flags.config,
            reader: None,
            console: None,
            data_dir: flags.data_dir.or(file.data_dir).unwrap_or_else(|| "/var/lib/scp".into()),
            mesh_address: (listen, port(flags.mesh_port, file.mesh_port, MESH_PORT)).into(),
            api_address: (listen, port(flags.api_port, file.api_port, API_PORT)).into(),
            socket: flags.socket.or(file.socket).unwrap_or_else(|| SOCKET_PATH.into()),
            names: flag_names.or(file_names),
            accelerator: flags.accelerator.or(file.accelerator).unwrap_or(Accelerator::Auto),
            ovs: check_ovs_options(network_driver, ovs_options)?,
            libvirt_uri: flags.libvirt_uri.or(file.libvirt_uri).unwrap_or_else(|| "qemu:///system".into()),
            reserved_memory_mib: flags.reserved_memory_mib.or(file.reserved_memory_mib),
            log_json: flags.log_json || file.log_json.unwrap_or(false),
            sendmail: flags.sendmail.or(file.sendmail).unwrap_or_else(|| "/usr/sbin/sendmail".into()),
            alert_after_s: flags.alert_after_s.or(file.alert_after_s).unwrap_or(ALERT_AFTER_S),
        })
    }
}

/// Returns the options if they are valid and the driver is Open vSwitch.
fn check_ovs_options(driver: NetworkDriver, options: OvsOptions) -> Result<Option<OvsOptions>> {
    if let Some(name) = options.mirror.as_ref().filter(|name| !scp_network::is_interface(name)) {
        bail!("--ovs-mirror {name:?} is not the name of an interface; see this server's: ip link");
    }
    if let Some(collector) = options.sflow.filter(|sflow| sflow.port() == 0 || sflow.ip().is_unspecified()) {
        bail!("--ovs-sflow {collector} is not the address of a collector; most of them listen at port 6343");
    }

    match driver {
        NetworkDriver::Ovs => Ok(Some(options)),
        NetworkDriver::Kernel if options == OvsOptions::default() => Ok(None),
        NetworkDriver::Kernel => {
            bail!("--ovs-mirror and --ovs-sflow need Open vSwitch; add --network-driver ovs")
        }
    }
}

fn read_file(path: &Path) -> Result<File> {
    let bytes =
        std::fs::read(path).with_context(|| format!("cannot read the configuration {}", path.display()))?;
    let text = text::decode(&bytes).with_context(|| format!("cannot read {} as text", path.display()))?;
    toml::from_str(&text).with_context(|| format!("{} is not a valid configuration", path.display()))
}

/// The zone of a server for which none was specified.
pub fn default_zone() -> Name {
    Name::new("default").expect("`default` is a name")
}

/// Destinations for looking up the default route. They are reserved for documentation, and never real hosts:
/// TEST-NET-1 (RFC 5737) and its IPv6 counterpart (RFC 3849).
const ROUTE_DESTINATIONS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Returns the source address of the default route: IPv4, or IPv6 if there is no IPv4 route. Without either, returns the server's
/// only address. An error may just mean that the DHCP lease is late; systemd then restarts `scpd`, which tries again.
fn default_address() -> Result<IpAddr> {
    let routed = ROUTE_DESTINATIONS.into_iter().find_map(|to| address_towards(to).ok());
    routed.or_else(scp_network::only_address).context(
        "cannot choose this server's address: it has no default route, and not exactly one interface with one IPv4 address. \
         Add --listen ADDRESS to SCPD_FLAGS in /etc/default/scpd. To list the addresses: ip -brief address",
    )
}

/// The source address that this server would use to reach `to`. Connecting a UDP socket sends nothing.
fn address_towards(to: IpAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    // Any port selects the route; 9 is the discard service.
    socket.connect((to, 9))?;
    match socket.local_addr()?.ip() {
        address if address.is_unspecified() => Err(std::io::ErrorKind::AddrNotAvailable.into()),
        address => Ok(address),
    }
}

/// The server's host name, used for a node that was given no name.
pub fn host_name() -> Result<Name> {
    let uname = rustix::system::uname();
    let text = uname.nodename().to_string_lossy();
    let short = text.split('.').next().unwrap_or_default();
    Name::new(short).with_context(|| {
        format!("the host name {short:?} is not usable as a node name; give one with --name")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(words: &[&str]) -> Flags {
        Flags::parse_from(std::iter::once("scpd").chain(words.iter().copied()))
    }

    #[test]
    fn a_flag_wins_over_the_file_and_the_file_over_the_default() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("scpd.toml");
        std::fs::write(&path, "listen = '127.0.0.1'\nname = 'from-file'\nmesh_port = 1\n").expect("writable");

        let path = path.to_str().expect("UTF-8");
        let config = Config::load(flags(&["--config", path, "--mesh-port", "2"])).expect("valid");
        assert_eq!(config.names.name, Some(Name::new("from-file").expect("a name")));
        assert_eq!(config.mesh_address.port(), 2);
        assert_eq!(config.api_address.port(), API_PORT);
    }

    #[test]
    fn a_file_from_windows_is_read() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("scpd.toml");
        std::fs::write(&path, "\u{feff}listen = '127.0.0.1'\r\nname = 'n1'\r\n").expect("writable");
        let config = Config::load(flags(&["--config", path.to_str().expect("UTF-8")])).expect("valid");
        assert_eq!(config.names.name, Some(Name::new("n1").expect("a name")));
    }

    #[test]
    fn an_unknown_word_in_the_file_is_refused() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("scpd.toml");
        std::fs::write(&path, "listne = '127.0.0.1'\n").expect("writable");
        let error = Config::load(flags(&["--config", path.to_str().expect("UTF-8")])).expect_err("refused");
        assert!(format!("{error:#}").contains("listne"), "{error:#}");
    }

    #[test]
    fn the_address_towards_a_server_is_of_its_family() {
        for address in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
            assert_eq!(address_towards(address).expect("loopback is there"), address);
        }
    }

    #[test]
    fn options_of_open_vswitch_need_that_driver_and_usable_values() {
        let load = |words: &str| {
            Config::load(flags(&format!("--listen 127.0.0.1 {words}").split(' ').collect::<Vec<_>>()))
        };
        let ovs = load("--network-driver ovs --ovs-mirror eth2").expect("valid").ovs;
        assert_eq!(ovs, Some(OvsOptions { mirror: Some("eth2".into()), sflow: None }));

        for (words, why) in [
            ("--ovs-sflow 127.0.0.1:6343", "add --network-driver ovs"),
            ("--network-driver ovs --ovs-mirror a/b", "not the name of an interface"),
            ("--network-driver ovs --ovs-sflow 127.0.0.1:0", "not the address of a collector"),
        ] {
            assert!(load(words).expect_err(words).to_string().contains(why), "{words}");
        }
    }

    #[test]
    fn an_address_that_nobody_can_reach_is_refused() {
        assert!(Config::load(flags(&["--listen", "0.0.0.0", "--name", "n"])).is_err());
    }
}

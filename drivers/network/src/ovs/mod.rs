//! Open vSwitch as the tunnel layer. It uses the server's own `ovs-vswitchd`, and owns one bridge there.
//!
//! ```text
//!   router:  br101 ── vx101 ═══ veth ═══ scpt101 ── bridge scp-tunnels ── scp-vxlan ═══ other nodes
//!                                                          └─ mirror port, sFlow
//! ```
//! A network's link is a veth pair and not an internal port, so it survives a restart of Open vSwitch. The alias of the
//! router's end names the other end.
//!
//! # Guarantees
//! - Flows are lost when Open vSwitch restarts, and the bridge then drops everything. [`TunnelLayer::prepare`] notices that.
//! - While Open vSwitch hangs, each reconciliation waits for it once, and still applies the routers' rules.
//! - A port's flows are removed before the port, so none leads to a later port with the same number.
//!
//! # Caveats
//! - The userspace datapath is used where the server's address is on a bridge of that datapath. Its packets bypass the
//!   kernel's routes and packet filter, so it carries nothing in an encrypted city. It does not fragment.

mod flows;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::{Mutex, OnceLock},
};

use scp_host::lock;
use scp_model::network::{
    egress::TUNNEL_PORT,
    node::NetNumber,
    tunnel::{TunnelBackEnd, TunnelEncryption},
};

use crate::{
    Missing, NetworkError, missing, names,
    seen::{self, LinkRow},
    tools,
    tunnel::{Destinations, Remote, Tunnel, TunnelLayer, Tunnels, Underlay},
};

const BRIDGE: &str = "scp-tunnels";
const VXLAN: &str = "scp-vxlan";
/// Timeout option for the tools, which would otherwise wait forever for a hung daemon.
const TIMEOUT: &str = "--timeout=30";
/// Timeout for trivial requests, which check that Open vSwitch responds. While one of its daemons hangs,
/// changes of security groups are delayed by this long.
const PROBE_TIMEOUT: &str = "--timeout=10";
/// Minimum uptime of the server before the kernel's datapath is used. If Open vSwitch 3.1.0 opens it earlier,
/// it starts no threads for it.
const UPTIME_S_MIN: u64 = 10;
/// sFlow samples one in this many frames, as Open vSwitch does by default.
const SAMPLING: u32 = 400;

/// The administrator's Open vSwitch settings for this server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OvsOptions {
    /// An interface that gets a copy of every frame that the tunnels carry.
    pub mirror: Option<String>,
    /// An sFlow collector.
    pub sflow: Option<SocketAddr>,
}

#[derive(Debug)]
pub struct Ovs {
    local: IpAddr,
    options: OvsOptions,
    /// The back end in use, which is set once a datapath has been usable.
    back_end: OnceLock<TunnelBackEnd>,
    prepared: Mutex<Option<PreparedBridge>>,
    /// Why the last [`TunnelLayer::prepare`] got no answer.
    outage: Mutex<Option<Missing>>,
}

/// The result of the last [`TunnelLayer::prepare`].
#[derive(Debug)]
struct PreparedBridge {
    /// The underlay that the bridge was set up for.
    underlay: Underlay,
    /// The bridge's [`listing`] afterwards.
    listing: String,
}

/// Whether the tunnels' port exists with the number that the flows use.
fn has_vxlan_port() -> Result<bool, NetworkError> {
    let number = vsctl(&format!("--if-exists get interface {VXLAN} ofport"))?;
    Ok(number.trim() == flows::VXLAN_PORT.to_string())
}

/// Whether an interface is a bridge of the userspace datapath.
fn is_userspace_bridge(name: &str) -> bool {
    vsctl(&format!("--if-exists get bridge {name} datapath_type")).is_ok_and(|kind| kind.trim() == "netdev")
}

/// Runs `ovs-vsctl`. `commands` are separated by `--`, and contain no text with spaces.
fn vsctl(commands: &str) -> Result<String, NetworkError> {
    let words: Vec<&str> = [TIMEOUT, "--"].into_iter().chain(commands.split_whitespace()).collect();
    tools::run("ovs-vsctl", &words, "")
}

/// Applies all changes in one step.
fn change_flows(changes: &[String]) -> Result<(), NetworkError> {
    if changes.is_empty() {
        return Ok(());
    }
    let words = [TIMEOUT, "-O", "OpenFlow14", "--bundle", "add-flows", BRIDGE, "-"];
    tools::run("ovs-ofctl", &words, &(changes.join("\n") + "\n"))?;
    // Wait for revalidation, because until then the datapath follows its cache of the old flows.
    tools::run("ovs-appctl", &[TIMEOUT, "revalidator/wait"], "").map(drop)
}

fn list_flows(matching: &str) -> Result<String, NetworkError> {
    let words = [TIMEOUT, "-O", "OpenFlow14", "--names", "--no-stats", "dump-flows", BRIDGE, matching];
    tools::run("ovs-ofctl", &words, "")
}

/// Whether `ovs-vswitchd` and its database answer.
fn check_running() -> Result<(), Missing> {
    let answer = tools::run("ovs-appctl", &[PROBE_TIMEOUT, "version"], "")
        .and_then(|_| tools::run("ovs-vsctl", &[PROBE_TIMEOUT, "list-br"], ""));
    answer.map(drop).map_err(|_| Missing {
        what: "an Open vSwitch that runs and answers".into(),
        command: "apt-get install openvswitch-switch && systemctl restart openvswitch-switch".into(),
    })
}

/// The router's ends of veth pairs that lead to the bridge, with their tunnels' ids.
fn ends() -> Result<Vec<(LinkRow, u32)>, NetworkError> {
    let rows: Vec<LinkRow> = seen::read("ip", &["link", "show", "type", "veth"])?;
    let with_id = |row: LinkRow| names::ovs_port_of(row.alias()?).map(|id| (row, id));
    Ok(rows.into_iter().filter_map(with_id).collect())
}

/// Takes the ports of these tunnels out of the bridge, with their flows.
fn remove_ports(ids: &[u32]) -> Result<(), NetworkError> {
    if ids.is_empty() {
        return Ok(());
    }
    change_flows(&ids.iter().map(|id| flows::delete(*id)).collect::<Vec<_>>())?;
    let commands: Vec<_> =
        ids.iter().map(|id| format!("--if-exists del-port {}", names::ovs_port(*id))).collect();
    vsctl(&commands.join(" -- ")).map(drop)
}

/// Removes the Open vSwitch bridge, which frees VXLAN's UDP port for the kernel's VXLAN devices.
pub(crate) fn remove_bridge() -> Result<(), NetworkError> {
    check_running().map_err(NetworkError::Lacks)?;
    vsctl(&format!("--if-exists del-br {BRIDGE}")).map(drop)
}

/// Works around a bug of Open vSwitch 3.1.0: a kernel datapath that it opens in the first seconds after a
/// boot loses every packet, until it is closed with its last bridge. A bridge left from before the reboot
/// triggers that.
fn close_early_datapath() -> Result<(), NetworkError> {
    remove_bridge()?;
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    match uptime.split('.').next().and_then(|seconds| seconds.parse::<u64>().ok()) {
        Some(seconds) if seconds < UPTIME_S_MIN => Err(NetworkError::Tool {
            program: "ovs-vswitchd".into(),
            why: format!("is not used in the first {UPTIME_S_MIN} seconds after a boot"),
        }),
        Some(_) | None => Ok(()),
    }
}

/// The bridge's settings and table 0. What cannot be read is left out.
fn listing() -> String {
    let settings = vsctl(&format!(
        "--if-exists get bridge {BRIDGE} datapath_type fail_mode mirrors sflow -- \
         --if-exists get interface {VXLAN} ofport options"
    ));
    let flows = list_flows("table=0").unwrap_or_default();
    let flows: BTreeSet<&str> = flows.lines().collect();
    format!("{}{flows:?}", settings.unwrap_or_default())
}

/// Rejects a mirror interface that the server itself uses, because adding it to the bridge would take it away from the server.
fn check_mirror(name: &str) -> Result<(), NetworkError> {
    let rows = seen::links()?;
    let is_used = |row: &LinkRow| {
        let is_link_local = |address| matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        row.addresses().any(|(address, _)| !is_link_local(address))
            || row.master().is_some_and(|master| master != "ovs-system")
            || rows.iter().any(|other| other.vlan().is_some_and(|(_, on)| on == name))
    };

    let why = match rows.iter().find(|row| row.name() == name && names::is_interface(name)) {
        None => "the server has no such interface",
        Some(row) if is_used(row) => "it has an address or a VLAN, or is part of a bridge or a bond",
        Some(_) => return Ok(()),
    };
    Err(NetworkError::Mirror { interface: name.into(), why })
}

impl Ovs {
    /// Creates the back end without changing the server. `local` is this node's mesh address.
    pub fn new(local: IpAddr, options: OvsOptions) -> Self {
        Self {
            local,
            options,
            back_end: OnceLock::new(),
            prepared: Mutex::default(),
            outage: Mutex::default(),
        }
    }

    /// Fails early in an outage, or each tool call for each router would wait for the hung daemon.
    fn check_outage(&self) -> Result<(), NetworkError> {
        let outage = lock(&self.outage).clone();
        match outage {
            Some(missing) => Err(NetworkError::Lacks(missing)),
            None => Ok(()),
        }
    }

    fn datapath(&self) -> Result<TunnelBackEnd, Missing> {
        if let Some(known) = self.back_end.get() {
            return Ok(*known);
        }

        check_running()?;
        let rows = seen::links().unwrap_or_default();
        let device = rows.iter().find(|row| row.addresses().any(|(address, _)| address == self.local));
        let found = if device.is_some_and(|row| is_userspace_bridge(row.name())) {
            // Require ethtool to turn off checksum offload on the routers' links, because the userspace
            // datapath does not complete checksums.
            tools::run("ethtool", &["--version"], "").map_err(|_| missing::program("ethtool", "ethtool"))?;
            TunnelBackEnd::OvsUserspace
        } else if Path::new("/sys/module/openvswitch").exists() {
            TunnelBackEnd::Ovs
        } else {
            return Err(missing::module("openvswitch"));
        };
        Ok(*self.back_end.get_or_init(|| found))
    }

    fn is_userspace(&self) -> Result<bool, NetworkError> {
        Ok(self.datapath().map_err(NetworkError::Lacks)? == TunnelBackEnd::OvsUserspace)
    }

    fn set_up(&self, underlay: &Underlay) -> Result<(), NetworkError> {
        let local = self.local;
        let number = flows::VXLAN_PORT;
        let is_userspace = self.is_userspace()?;
        if !is_userspace && !seen::devices()?.keys().any(|name| names::ovs_port_of(name).is_some()) {
            close_early_datapath()?;
        }

        if !has_vxlan_port()? {
            // Delete the port so that it is recreated, because Open vSwitch does not retry a port that
            // failed.
            vsctl(&format!("--if-exists del-port {VXLAN}"))?;
        }

        // Match the kernel's devices, which drop packets without a checksum over IPv6.
        let options = format!(
            r#"key=flow,remote_ip=flow,local_ip="{local}",dst_port="{TUNNEL_PORT}",df_default="false",csum="true""#
        );
        let datapath = if is_userspace { "netdev" } else { "system" };
        vsctl(&format!(
            "--may-exist add-br {BRIDGE} -- set bridge {BRIDGE} datapath_type={datapath} fail_mode=secure -- \
             --may-exist add-port {BRIDGE} {VXLAN} -- set interface {VXLAN} type=vxlan ofport_request={number} \
             options={{{options}}}"
        ))?;

        let is_blocked = is_userspace && underlay.encryption == TunnelEncryption::On;
        let monitored = self.remove_stale_ports().and_then(|()| self.monitor());

        // Change the flows after the mirror: Open vSwitch 3.1 applies a mirror to running connections only
        // when flows change.
        let admitted = if is_blocked { BTreeSet::new() } else { underlay.members.clone() };
        change_flows(&flows::admit(&admitted))?;
        monitored?;

        if !has_vxlan_port()? {
            return Err(NetworkError::Tool {
                program: "ovs-vsctl".into(),
                why: format!(
                    "UDP port {TUNNEL_PORT} cannot be opened; see why: ovs-vsctl list interface {VXLAN}"
                ),
            });
        }
        Ok(())
    }

    /// Removes stale ports. Open vSwitch remembers ports across a reboot, and also a former mirror.
    fn remove_stale_ports(&self) -> Result<(), NetworkError> {
        let devices = seen::devices()?;
        let ports = vsctl(&format!("list-ports {BRIDGE}"))?;
        let is_in_use = |port: &str| port == VXLAN || Some(port) == self.options.mirror.as_deref();
        for port in ports.lines().filter(|port| !is_in_use(port)) {
            match names::ovs_port_of(port) {
                Some(_) if devices.contains_key(port) => {}
                Some(id) => remove_ports(&[id])?,
                None => drop(tools::run("ovs-vsctl", &[TIMEOUT, "--", "del-port", BRIDGE, port], "")?),
            }
        }

        Ok(())
    }

    fn monitor(&self) -> Result<(), NetworkError> {
        let mut commands = vec![format!("clear bridge {BRIDGE} mirrors sflow")];
        if let Some(collector) = self.options.sflow {
            commands.push(format!(
                "--id=@sflow create sflow targets=\"{collector}\" agent=\"{}\" sampling={SAMPLING} -- \
                 set bridge {BRIDGE} sflow=@sflow",
                self.local
            ));
        }
        vsctl(&commands.join(" -- "))?;

        let Some(interface) = &self.options.mirror else { return Ok(()) };
        check_mirror(interface)?;
        vsctl(&format!("--may-exist add-port {BRIDGE} {interface}"))?;
        vsctl(&format!(
            "--id=@port get port {interface} -- --id=@mirror create mirror name=scp select_all=true output_port=@port -- \
             set bridge {BRIDGE} mirrors=@mirror"
        ))?;

        tools::batch("ip", &[format!("link set dev {interface} up")])
    }
}

impl TunnelLayer for Ovs {
    fn back_end(&self) -> Result<TunnelBackEnd, Missing> {
        self.datapath()
    }

    fn prepare(&self, underlay: &Underlay) -> Result<Vec<String>, NetworkError> {
        let outage = check_running().err();
        *lock(&self.outage) = outage;
        self.check_outage()?;

        let mut prepared = lock(&self.prepared);
        let last = prepared.take();
        let is_touched = last.as_ref().is_some_and(|last| last.listing != listing());

        let listed = match last {
            Some(last) if !is_touched && last.underlay == *underlay => last.listing,
            Some(_) | None => {
                self.set_up(underlay)?;
                listing()
            }
        };
        *prepared = Some(PreparedBridge { underlay: underlay.clone(), listing: listed });

        let mut repairs = Vec::new();
        if is_touched {
            repairs.push(format!("Open vSwitch had restarted, or bridge {BRIDGE} was changed"));
        }
        Ok(repairs)
    }

    fn release(&self) -> Result<(), NetworkError> {
        *lock(&self.prepared) = None;
        remove_bridge()
    }

    fn create(&self, tunnels: &Tunnels) -> Result<(), NetworkError> {
        if tunnels.is_empty() {
            return Ok(());
        }

        self.check_outage()?;
        // Remove old ports first, because a link that another program deleted leaves its port behind.
        remove_ports(&tunnels.values().map(|tunnel| tunnel.id).collect::<Vec<_>>())?;

        let devices = seen::devices()?;
        for (link, Tunnel { router, id, local }) in tunnels {
            let namespace = names::namespace(*router);
            let port = names::ovs_port(*id);

            let mut commands = Vec::new();
            if devices.contains_key(&port) {
                commands.push(format!("link del dev {port}"));
            }
            commands.push(format!("link add {port} type veth peer name {link} netns {namespace}"));
            commands.push(format!("link set dev {port} arp off addrgenmode none up"));
            tools::batch("ip", &commands)?;
            tools::run("ip", &["-n", &namespace, "link", "set", "dev", link, "alias", &port], "")?;

            if self.is_userspace()? {
                tools::run("ip", &["netns", "exec", &namespace, "ethtool", "-K", link, "tx", "off"], "")?;
            }
            vsctl(&format!("add-port {BRIDGE} {port}"))?;

            // Add this flow last. Without it the link is not observed as a tunnel, and is replaced.
            change_flows(&[flows::receive(*id, &port, *local)])?;
        }

        Ok(())
    }

    fn remove(&self, links: &[String]) -> Result<(), NetworkError> {
        if links.is_empty() {
            return Ok(());
        }
        self.check_outage()?;
        let ends = ends()?.into_iter().filter(|(row, _)| links.iter().any(|link| link == row.name()));
        remove_ports(&ends.map(|(_, id)| id).collect::<Vec<_>>())?;
        tools::batch("ip", &links.iter().map(|name| format!("link del dev {name}")).collect::<Vec<_>>())
    }

    fn forward(&self, wanted: &Destinations, seen: &Destinations) -> Result<(), NetworkError> {
        let changed = wanted.symmetric_difference(seen).map(|(remote, _)| (remote, Vec::new()));
        let mut changed: BTreeMap<&Remote, Vec<IpAddr>> = changed.collect();
        if changed.is_empty() {
            return Ok(());
        }

        self.check_outage()?;
        for (remote, node) in wanted {
            if let Some(nodes) = changed.get_mut(remote) {
                nodes.push(*node);
            }
        }

        let ends = ends()?;
        let mut changes = Vec::new();
        for (Remote { link, mac }, nodes) in changed {
            let Some((_, id)) = ends.iter().find(|(row, _)| row.name() == link) else {
                return Err(NetworkError::Tool { program: "ip".into(), why: format!("link {link} is gone") });
            };
            changes.push(flows::send(*id, &names::ovs_port(*id), mac, &nodes));
        }
        change_flows(&changes)
    }

    fn observe(&self, router: NetNumber) -> Result<(Tunnels, Destinations), NetworkError> {
        let mut tunnels = Tunnels::new();
        let mut destinations = Destinations::new();
        for (row, id) in ends()? {
            self.check_outage()?;
            let seen = flows::parse(&list_flows(&flows::of_tunnel(id))?, &names::ovs_port(id));

            let is_other_end_down = row.has_flag("UP") && !row.has_flag("LOWER_UP");
            if is_other_end_down {
                continue;
            }
            let Some(local) = seen.local else { continue };
            tunnels.insert(row.name().into(), Tunnel { router, id, local });

            let remote = |(mac, node)| (Remote { link: row.name().into(), mac }, node);
            destinations.extend(seen.destinations.into_iter().map(remote));
        }

        Ok((tunnels, destinations))
    }
}

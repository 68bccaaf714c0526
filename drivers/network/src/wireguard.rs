//! Encrypts the tunnels between nodes with the kernel's WireGuard. VXLAN keeps its addresses; only its route changes.
//!
//! ```text
//!   VXLAN ─▶ rule: UDP to port 4789 ─▶ table 52999 ─▶ scpwg ─▶ UDP 7689 ═══ the peer whose address is the destination
//! ```
//! # Guarantees
//! - Without the device, the table has no route. Without the rule, the node's packet filter drops VXLAN (`rules::node`).
//! - The private key is in the run directory, which is memory. It outlasts `scpd`, and is new after each reboot.

use std::{
    collections::BTreeMap,
    fmt::Write,
    fs,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use data_encoding::BASE64;
use scp_model::network::{
    egress::TUNNEL_PORT,
    tunnel::{TunnelEncryption, WIREGUARD_PORT, WireGuardKey},
};
use tokio::time::Instant;

use crate::{Config, Missing, NetworkError, missing, names::WIREGUARD, seen, settings, tools};

const TABLE: &str = "52999";
/// Rule priority that precedes the rules of floating IPs.
const PRIORITY: &str = "520";
/// Address of the WireGuard interface, without which the reverse path filter drops everything. No transit
/// link has this address.
const ADDRESS: &str = "100.64.0.1/32";
/// How often a server that lacked WireGuard tries again; each try makes a network namespace.
const PROBE_EVERY: Duration = Duration::from_secs(30);

type Peers = BTreeMap<IpAddr, WireGuardKey>;

#[derive(Debug)]
pub(crate) struct WireGuard {
    own_address: IpAddr,
    key_file: PathBuf,
    /// Marker file that exists while the device, the rule or a route may exist.
    marker: PathBuf,
    key: Option<WireGuardKey>,
    lacked: Option<(Instant, Missing)>,
    applied: Option<Applied>,
}

/// This node's key and the peers that were set up last, with the resulting `listing`, against which later
/// changes are detected.
#[derive(Debug)]
struct Applied {
    key: WireGuardKey,
    peers: Peers,
    listing: String,
}

fn probe() -> Result<(), Missing> {
    let device = ["--net", "ip", "link", "add", "type", "wireguard"];
    tools::run("unshare", &device, "").map_err(|_| missing::module("wireguard"))?;
    tools::run("wg", &["--version"], "").map(drop).map_err(|_| missing::program("wg", "wireguard-tools"))
}

fn public_key(private: &str) -> Option<WireGuardKey> {
    let public = tools::run("wg", &["pubkey"], private).ok()?;
    Some(WireGuardKey(BASE64.decode(public.trim().as_bytes()).ok()?.try_into().ok()?))
}

/// Builds the WireGuard configuration, in which a peer may send only from its own address.
fn configuration(private: &str, peers: &Peers) -> String {
    let mut text = format!("[Interface]\nListenPort = {WIREGUARD_PORT}\nPrivateKey = {}\n", private.trim());
    for (address, key) in peers {
        let key = BASE64.encode(&key.0);
        let endpoint = SocketAddr::new(*address, WIREGUARD_PORT);
        write!(text, "[Peer]\nPublicKey = {key}\nEndpoint = {endpoint}\nAllowedIPs = {address}\n")
            .expect("a string takes all");
    }
    text
}

/// Returns the output of `wg show dump` without the counters and the private key.
fn stable_fields(dump: &str) -> String {
    let mut text = String::new();
    for (index, line) in dump.lines().enumerate() {
        // The device's line: private key, public key, port. A peer's: public key, shared key, endpoint, addresses.
        let is_device = index == 0;
        let fields: Vec<&str> = line.split('\t').take(4).skip(usize::from(is_device)).collect();
        text.push_str(&fields.join(" "));
    }
    text
}

impl WireGuard {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            own_address: config.own_address,
            key_file: config.run_dir.join("wireguard.key"),
            marker: config.run_dir.join("wireguard.used"),
            key: None,
            lacked: None,
            applied: None,
        }
    }

    /// This node's public key, or what the server lacks to have one. A key file that was deleted is replaced.
    pub(crate) fn key(&mut self) -> Result<WireGuardKey, Missing> {
        if let Some(key) = self.key
            && self.key_file.exists()
        {
            return Ok(key);
        }

        if let Some((_, missing)) = self.lacked.as_ref().filter(|(at, _)| at.elapsed() < PROBE_EVERY) {
            return Err(missing.clone());
        }

        let key = probe().and_then(|()| self.load_or_create_key());
        self.key = key.clone().ok();
        self.lacked = key.clone().err().map(|missing| (Instant::now(), missing));
        key
    }

    fn load_or_create_key(&self) -> Result<WireGuardKey, Missing> {
        let create = || {
            let private = tools::run("wg", &["genkey"], "").ok()?;
            scp_host::file::replace(&self.key_file, private.as_bytes()).ok()?;
            public_key(&private)
        };

        let stored = fs::read_to_string(&self.key_file).ok().and_then(|private| public_key(&private));
        stored.or_else(create).ok_or_else(|| Missing {
            what: "a WireGuard key".into(),
            command: format!("(umask 077 && wg genkey >{})", self.key_file.display()),
        })
    }

    /// Runs `ip` for the address family of the tunnels.
    fn ip(&self, words: &str) -> Result<String, NetworkError> {
        let family = if self.own_address.is_ipv4() { "-4" } else { "-6" };
        tools::run("ip", &[family].into_iter().chain(words.split(' ')).collect::<Vec<_>>(), "")
    }

    fn rule() -> String {
        format!("pref {PRIORITY} iif lo ipproto 17 dport {TUNNEL_PORT} lookup {TABLE}")
    }

    fn has_rule(&self) -> Result<bool, NetworkError> {
        Ok(self.ip(&format!("rule show pref {PRIORITY}"))?.contains(&format!("lookup {TABLE}")))
    }

    /// Everything that [`Self::set_up`] makes, without counters and the private key. What cannot be read is left out.
    fn listing(&self) -> String {
        let peers = tools::run("wg", &["show", WIREGUARD, "dump"], "").map(|dump| stable_fields(&dump));
        let parts = [
            peers,
            tools::run("ip", &["-4", "address", "show", "dev", WIREGUARD], ""),
            self.ip(&format!("rule show pref {PRIORITY}")),
            self.ip(&format!("route show table {TABLE}")),
        ];
        parts.map(Result::unwrap_or_default).concat()
    }

    /// Sends VXLAN to these peers through WireGuard, and to no others. Returns what another program had
    /// changed.
    pub(crate) fn ensure(&mut self, own: WireGuardKey, peers: &Peers) -> Result<Vec<String>, NetworkError> {
        let last = self.applied.take();
        let is_touched = last.as_ref().is_some_and(|last| last.listing != self.listing());
        let listing = match last {
            Some(last) if !is_touched && last.key == own && last.peers == *peers => last.listing,
            Some(_) | None => self.set_up(peers).map(|()| self.listing())?,
        };

        // Use loose reverse path filtering, because replies take another route than the strict filter expects.
        settings::ensure(&format!("ipv4/conf/{WIREGUARD}/rp_filter"), "2")?;
        self.applied = Some(Applied { key: own, peers: peers.clone(), listing });

        let mut repairs = Vec::new();
        if is_touched {
            repairs.push("WireGuard's device or routing was changed".to_owned());
        }
        Ok(repairs)
    }

    fn set_up(&self, peers: &Peers) -> Result<(), NetworkError> {
        scp_host::file::write_private(&self.marker, "")
            .map_err(|error| NetworkError::file(&self.marker, &error))?;
        self.ip(&format!("route replace unreachable default metric 2000 table {TABLE}"))?;

        if !self.has_rule()? {
            self.ip(&format!("rule add {}", Self::rule()))?;
        }
        if !seen::devices()?.contains_key(WIREGUARD) {
            tools::batch("ip", &[format!("link add {WIREGUARD} type wireguard")])?;
        }

        let private =
            fs::read_to_string(&self.key_file).map_err(|error| NetworkError::file(&self.key_file, &error))?;
        // Use `syncconf`, because unlike `setconf` it keeps the sessions of unchanged peers.
        tools::run("wg", &["syncconf", WIREGUARD, "/dev/stdin"], &configuration(&private, peers))?;

        let mtu = TunnelEncryption::On.underlay_mtu(self.own_address);
        let link = [
            format!("address replace {ADDRESS} dev {WIREGUARD} scope host"),
            format!("link set dev {WIREGUARD} mtu {mtu} up"),
        ];
        tools::batch("ip", &link)?;
        self.ip(&format!("route replace default dev {WIREGUARD} table {TABLE}")).map(drop)
    }

    /// Removes WireGuard, so that VXLAN takes the ordinary route again. The key is kept.
    pub(crate) fn remove(&mut self) -> Result<(), NetworkError> {
        self.applied = None;
        if !self.marker.exists() {
            return Ok(());
        }

        if self.has_rule()? {
            self.ip(&format!("rule del {}", Self::rule()))?;
        }
        if seen::devices()?.contains_key(WIREGUARD) {
            tools::batch("ip", &[format!("link del dev {WIREGUARD}")])?;
        }

        // The flush fails if the table does not exist.
        let _ = self.ip(&format!("route flush table {TABLE}"));
        fs::remove_file(&self.marker).map_err(|error| NetworkError::file(&self.marker, &error))
    }
}

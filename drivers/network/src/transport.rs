//! What all tunnels of a node share: the back end that its configuration selects, and their encryption.

use std::{fs, path::PathBuf, sync::Arc};

use scp_model::network::{
    node::NodeNetwork,
    tunnel::{NodeTunnels, TunnelBackEnd, TunnelEncryption, WireGuardKey},
};

use crate::{
    Config, Missing, NetworkError,
    ovs::{self, Ovs, OvsOptions},
    tunnel::{TunnelLayer, Underlay, Vxlan},
    wireguard::WireGuard,
};

#[derive(Debug)]
pub(crate) struct Transport {
    pub(crate) layer: Arc<dyn TunnelLayer>,
    ovs: Option<OvsOptions>,
    /// Marker file that exists while Open vSwitch may have this driver's bridge, which it remembers across
    /// reboots.
    ovs_marker: PathBuf,
    wireguard: WireGuard,
    /// Whether this node drops unencrypted tunnel traffic. `None` until this process has applied a desired state.
    blocks_clear_text: Option<bool>,
}

/// A node's tunnels as they are now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelStatus {
    /// `None` until a desired state has been applied.
    pub report: Option<NodeTunnels>,
    /// Why the node cannot encrypt.
    pub lacks: Option<Missing>,
}

impl Transport {
    pub(crate) fn new(config: &Config) -> Self {
        let layer: Arc<dyn TunnelLayer> = match &config.ovs {
            Some(options) => Arc::new(Ovs::new(config.own_address, options.clone())),
            None => Arc::new(Vxlan),
        };

        Self {
            layer,
            ovs: config.ovs.clone(),
            ovs_marker: config.dir.join("ovs.used"),
            wireguard: WireGuard::new(config),
            blocks_clear_text: None,
        }
    }

    fn is_userspace(&self) -> bool {
        self.layer.back_end() == Ok(TunnelBackEnd::OvsUserspace)
    }

    fn key(&mut self) -> Result<WireGuardKey, Missing> {
        if self.is_userspace() {
            return Err(Missing {
                what: "a tunnel back end that can use WireGuard, unlike Open vSwitch's userspace datapath"
                    .into(),
                command: "start scpd with --network-driver kernel".into(),
            });
        }
        self.wireguard.key()
    }

    pub(crate) fn status(&mut self) -> TunnelStatus {
        let key = self.key();
        let OvsOptions { mirror, sflow } = self.ovs.clone().unwrap_or_default();
        let back_end = self.layer.back_end().unwrap_or(TunnelBackEnd::Ovs);
        let report = self.blocks_clear_text.map(|blocks_clear_text| NodeTunnels {
            back_end,
            key: key.clone().ok(),
            blocks_clear_text,
            mirror,
            sflow,
        });
        TunnelStatus { report, lacks: key.err() }
    }

    /// Turns WireGuard on or off. The node's firewall rules must already be loaded, so that unencrypted
    /// traffic is dropped even if this call fails or there is no key.
    pub(crate) fn encrypt(&mut self, order: &NodeNetwork) -> Result<Vec<String>, NetworkError> {
        let is_on = order.encryption == TunnelEncryption::On;
        self.blocks_clear_text = Some(is_on);
        if is_on && let Ok(key) = self.key() {
            self.wireguard.ensure(key, &order.keys)
        } else {
            self.wireguard.remove().map(|()| vec![])
        }
    }

    /// Sets up what the back end needs for any tunnel. Runs before the routers.
    pub(crate) fn prepare(&mut self, order: &NodeNetwork) -> Result<Vec<String>, NetworkError> {
        self.update_ovs_marker()?;

        let underlay = Underlay { members: order.members.clone(), encryption: order.encryption };
        let prepared = self.layer.prepare(&underlay);
        if prepared.is_err() && self.is_userspace() {
            // With Open vSwitch's userspace datapath, only its flows block unencrypted traffic, and setting them up has failed.
            self.blocks_clear_text = Some(false);
        }
        prepared
    }

    /// Records that Open vSwitch is in use, or removes its bridge after a switch to the kernel's back end.
    fn update_ovs_marker(&self) -> Result<(), NetworkError> {
        let marker = &self.ovs_marker;
        let uses_ovs = self.ovs.is_some();
        let has_marker = marker.exists();

        if uses_ovs && !has_marker {
            scp_host::file::write_private(marker, "").map_err(|error| NetworkError::file(marker, &error))?;
        }

        // Ignore a failure to remove the bridge. An Open vSwitch that is not running does not occupy
        // VXLAN's UDP port, and the bridge is removed when it runs again.
        if !uses_ovs && has_marker && ovs::remove_bridge().is_ok() {
            fs::remove_file(marker).map_err(|error| NetworkError::file(marker, &error))?;
        }
        Ok(())
    }

    /// Releases the back end after the last router has gone.
    pub(crate) fn release(&mut self) -> Result<Vec<String>, NetworkError> {
        if self.ovs.is_some() && self.ovs_marker.exists() {
            self.layer.release()?;
            fs::remove_file(&self.ovs_marker)
                .map_err(|error| NetworkError::file(&self.ovs_marker, &error))?;
        }
        Ok(vec![])
    }
}

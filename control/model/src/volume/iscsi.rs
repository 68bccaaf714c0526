//! iSCSI in both directions: volumes that the city exports to physical machines, and LUNs of a SAN that its nodes use as disks.
//!
//! ```text
//!   initiator ─▶ floating IP ─▶ router ─▶ tgtd ─▶ head ─▶ replicas        all but the replicas on the volume's server
//! ```
//! Like a share, an exported volume is served by one node. The head's epoch fences the previous node.

use std::{
    collections::BTreeSet,
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use crate::{ResourceId, Text, network::IpRange};

pub const ISCSI_PORT: u16 = 3260;
/// The LUN of an exported volume. It is not 0, because tgtd uses LUN 0 for its controller.
pub const EXPORTED_LUN: u16 = 1;
/// The CHAP user name. The password is derived from the project's key, and is stored nowhere.
pub const CHAP_USER: &str = "scp";

/// Exports a volume as an iSCSI target. The volume cannot be attached to a VM meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IscsiExport {
    pub volume: ResourceId,
    /// The address ranges from which iSCSI initiators may connect.
    pub allow: BTreeSet<IpRange>,
    /// The external network of the portal's address. In a request, `None` selects any that has a free address.
    pub external: Option<ResourceId>,
    /// The floating IP to which initiators connect (the iSCSI portal). In a request, `None` selects a free address.
    pub address: Option<Ipv4Addr>,
    /// The tenant network to which the portal's floating IP is forwarded. In a request, `None` means the project's own network.
    pub network: Option<ResourceId>,
    /// The portal's private address in `network`, which the state machine assigns.
    pub inner_address: Option<Ipv4Addr>,
}

impl IscsiExport {
    /// Creates an export whose addresses the city will assign.
    pub fn new(volume: ResourceId, allow: BTreeSet<IpRange>) -> Self {
        Self { volume, allow, external: None, address: None, network: None, inner_address: None }
    }

    /// The export's external network and its address there.
    pub fn portal(&self) -> Option<(ResourceId, Ipv4Addr)> {
        self.external.zip(self.address)
    }

    /// The project's network and the export's address there.
    pub fn inner(&self) -> Option<(ResourceId, IpAddr)> {
        self.network.zip(self.inner_address.map(IpAddr::V4))
    }
}

/// The iSCSI target name. It is derived from the volume's id, so that initiators recognise a volume that is
/// exported again.
pub fn target_name(volume: ResourceId) -> String {
    format!("iqn.2026-01.internal.scp:{volume}")
}

/// The name of the network namespace of an exported volume's tgtd.
pub fn target_namespace(volume: ResourceId) -> String {
    format!("scp-iscsi-{volume}")
}

/// A LUN of a SAN, written as `iscsi://PORTAL/TARGET/LUN`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lun {
    pub portal: SocketAddr,
    pub target: String,
    pub number: u16,
}

impl Lun {
    pub const SCHEME: &str = "iscsi://";
    /// Maximum length of a target name (RFC 7143, section 4.2.7.1).
    const TARGET_BYTES_MAX: usize = 223;
}

impl fmt::Display for Lun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let portal = self.portal.to_string();
        let portal = portal.strip_suffix(&format!(":{ISCSI_PORT}")).unwrap_or(&portal);
        write!(f, "{}{portal}/{}/{}", Self::SCHEME, self.target, self.number)
    }
}

impl FromStr for Lun {
    type Err = Text;

    /// Parses a LUN's URL. Errors never quote `text`, because it may contain a password.
    fn from_str(text: &str) -> Result<Self, Text> {
        if text.contains('@') {
            return Err("must not contain a user or a password: CHAP credentials are given separately".into());
        }

        let parts: Vec<&str> = text.strip_prefix(Self::SCHEME).unwrap_or_default().split('/').collect();
        let [portal, target, number] = parts[..] else {
            return Err("is written as iscsi://10.0.0.9/iqn.2001-04.org.example:storage/1".into());
        };

        let portal = portal.parse::<SocketAddr>().or_else(|_| format!("{portal}:{ISCSI_PORT}").parse());
        let portal = portal.ok().filter(|portal| portal.port() != 0 && !portal.ip().is_unspecified());
        let portal = portal.ok_or("needs an IP address as its portal, such as 10.0.0.9 or 10.0.0.9:3260")?;

        let is_name = ["iqn.", "eui.", "naa."].iter().any(|prefix| target.starts_with(prefix))
            && target.len() <= Self::TARGET_BYTES_MAX
            && target.bytes().all(|c| c.is_ascii_alphanumeric() || b".-:_".contains(&c));
        if !is_name {
            return Err("needs a target name that starts with iqn., eui. or naa.".into());
        }

        let number = number.parse().map_err(|_| "needs the number of the LUN at its end")?;
        Ok(Self { portal, target: target.to_owned(), number })
    }
}

/// The credentials with which an initiator logs in. They are never part of the state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chap {
    pub user: String,
    pub password: String,
}

impl Chap {
    /// Whether open-iscsi can store this user or password in a line of its configuration.
    pub fn is_storable(text: &str) -> bool {
        (1..=255).contains(&text.len()) && text.bytes().all(|c| c.is_ascii_graphic())
    }
}

/// Debug output omits the password.
impl fmt::Debug for Chap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chap({:?})", self.user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lun_is_read_from_its_url_and_no_error_repeats_a_password() {
        for (text, expected) in [
            (
                "iscsi://10.0.0.9:3260/iqn.2001-04.org.example:a/1",
                Ok("iscsi://10.0.0.9/iqn.2001-04.org.example:a/1"),
            ),
            ("iscsi://[fd00::9]/eui.02004567A425678D/0", Ok("iscsi://[fd00::9]/eui.02004567A425678D/0")),
            ("iscsi://10.0.0.9:860/iqn.a/300", Ok("iscsi://10.0.0.9:860/iqn.a/300")),
            ("iscsi://ana%swordfish@10.0.0.9/iqn.a/1", Err("password")),
            ("iscsi://san.example.org/iqn.a/1", Err("IP address")),
            ("iscsi://10.0.0.9/iqn.a", Err("is written as")),
            ("iscsi://10.0.0.9/../1", Err("target name")),
            ("iscsi://10.0.0.9/iqn.a/-1", Err("number")),
        ] {
            match (text.parse::<Lun>(), expected) {
                (Ok(lun), Ok(expected)) => assert_eq!(lun.to_string(), expected),
                (Err(why), Err(cause)) => assert!(why.contains(cause) && !why.contains("swordfish"), "{why}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}

//! What nodes ask each other beside Raft and gossip: the forward lane's requests, the bulk lane's
//! chunks, and what a byte stream is opened for.

use std::net::SocketAddr;

use bytes::Bytes;
use scp_api::cluster::{LeftVms, SavedVolume};
use scp_codec::{CodecError, decode, encode, encode_within};
use scp_mesh::{Lane, Refusal, RefusalKind};
use scp_model::{Digest, DiskId, NodeId, PublicKey, ResourceId, VmId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{audit::missed::Gap, volume_backups::folders::AboutFolder};

/// Frame version of everything here.
const VERSION: u16 = 1;

/// A request on the forward lane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Have this log entry committed. Only the leader can.
    Propose(Bytes),
    /// The key that the authority's key is sealed with. Only voters get it.
    CityKey,
    /// Admit a stranger; for nodes that cannot issue certificates themselves.
    Admit(Box<Admission>),
    /// The end of a VM's console log.
    ConsoleLog { vm: VmId, bytes_max: u64 },
    /// A VM's usage.
    VmStats { vm: VmId },
    /// Whether the asked node can issue certificates.
    HoldsCityKey,
    /// Have these log entries committed, in this order. Only the leader can; answered by one [`Proposed`]
    /// each.
    ProposeMany(Vec<Bytes>),
    /// I am at this address. Where else does somebody with my identity run?
    WhoElse { address: SocketAddr },
    /// What the engine of your member of a database said last.
    DatabaseLog { database: ResourceId, bytes_max: u64 },
    /// What your member of a database is busy with.
    DatabaseActivity { database: ResourceId },
    /// How much of the city's log the asked node has.
    LastEntry,
    /// Certify my key for HTTPS. Only voters can; answered by [`scp_mesh::HttpsPapers`].
    CertifyHttps { public_half: Bytes },
    /// What does your server's clock say?
    Clock,
    /// Where are the members that you have a connection to?
    Whereabouts,
    /// How are you? Answered by [`scp_api::cluster::Standing`].
    Standing,
    /// Restart your server. Answered by why not, if it cannot.
    Reboot(LeftVms),
    /// My server restarts. Leave its VMs to it.
    Restarts,
    /// Is your audit log what was applied? Answered by an [`scp_api::audit::AuditCheck`].
    CheckAudit,
    /// What do you have of these entries of the audit log?
    AuditPage(Gap),
    /// About backups in a folder of yours.
    Folder(Box<AboutFolder>),
    /// Which disks does your server have? Answered by them, or by why that cannot be told.
    Devices,
    /// Format this unused disk for volumes. Answered by what came of it, or by why not.
    AddDisk { device: String, disk: DiskId },
    /// As `CertifyHttps`, for the key with which my proxy answers for a database.
    CertifyDatabase { database: ResourceId, public_half: Bytes },
}

/// A stranger, as the node it came to saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    pub public_key: PublicKey,
    pub address: SocketAddr,
    pub request: scp_mesh::JoinRequest,
}

/// The answer to [`Ask::Propose`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proposed {
    /// Applied; the machine's answer.
    Applied(Bytes),
    /// Nothing was written: ask that one.
    NotLeader(Option<NodeId>),
    /// Nothing was written.
    ReadOnly(String),
    /// Nothing was written.
    Overloaded,
    /// It may or may not have been written.
    Unknown(String),
}

/// A VM's usage, as it travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    pub cpu_time_ms: u64,
    pub memory_rss_kib: u64,
    pub disk_read_bytes: u64,
    pub disk_write_bytes: u64,
    pub net_rx_bytes: u64,
    pub net_tx_bytes: u64,
}

/// A request on the bulk lane: content by its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantChunk {
    pub digest: Digest,
    pub bytes_max: u64,
}

/// What a byte stream is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Opening {
    Console {
        vm: VmId,
    },
    /// A TCP connection to a port of a guest.
    Connection {
        vm: VmId,
        port: u16,
    },
    /// A question to another city, over a link that the asked node has.
    City {
        treaty: ResourceId,
    },
    /// The bytes of a backup in the folder of a schedule.
    Backup {
        schedule: ResourceId,
        backup: Box<SavedVolume>,
    },
    /// Hold the writes to these volumes of a VM of yours, while I freeze their replicas.
    HoldVm {
        vm: VmId,
        volumes: Vec<ResourceId>,
    },
}

/// Packs a question.
pub fn pack_ask(ask: &Ask) -> Result<Bytes, Refusal> {
    const WORDS_BYTES: usize = 256;
    // A path and a passphrase.
    const FOLDER_BYTES: usize = 4096;
    let entries = match ask {
        Ask::Propose(entry) => entry.len(),
        // Each has its length before it.
        Ask::ProposeMany(entries) => entries.iter().map(|entry| entry.len() + 5).sum(),
        Ask::CityKey
        | Ask::Admit(_)
        | Ask::ConsoleLog { .. }
        | Ask::VmStats { .. }
        | Ask::HoldsCityKey
        | Ask::DatabaseLog { .. }
        | Ask::DatabaseActivity { .. }
        | Ask::CertifyHttps { .. }
        | Ask::CertifyDatabase { .. }
        | Ask::Clock
        | Ask::Whereabouts
        | Ask::Standing
        | Ask::Reboot(_)
        | Ask::Restarts
        | Ask::CheckAudit
        | Ask::AuditPage(_)
        | Ask::Devices
        | Ask::AddDisk { .. }
        | Ask::WhoElse { .. }
        | Ask::LastEntry => 0,
        Ask::Folder(_) => FOLDER_BYTES,
    };
    let packed = encode_within(VERSION, ask, WORDS_BYTES + entries);
    packed.map(Bytes::from).map_err(|error| unreadable(&error))
}

/// Packs a message.
pub fn pack<T: Serialize>(message: &T) -> Result<Bytes, Refusal> {
    encode(VERSION, message).map(Bytes::from).map_err(|error| unreadable(&error))
}

/// Unpacks a message of a lane.
pub fn unpack<T: DeserializeOwned>(lane: Lane, bytes: &[u8]) -> Result<T, Refusal> {
    decode(VERSION, bytes, lane.limits().bytes_max).map_err(|error| unreadable(&error))
}

fn unreadable(error: &CodecError) -> Refusal {
    Refusal::new(RefusalKind::Invalid, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_cut_anywhere_or_with_a_flipped_bit_is_refused() {
        let whole = pack(&Ask::Propose(vec![7; 40].into())).expect("packs");
        for at in 0..whole.len() {
            assert!(unpack::<Ask>(Lane::Forward, &whole[..at]).is_err(), "cut at {at}");
            let mut flipped = whole.to_vec();
            flipped[at] ^= 4;
            assert!(unpack::<Ask>(Lane::Forward, &flipped).is_err(), "flipped at {at}");
        }
        assert_eq!(unpack::<Ask>(Lane::Forward, &whole), Ok(Ask::Propose(vec![7; 40].into())));
    }
}

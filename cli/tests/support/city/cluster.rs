//! The test city's implementation of the traits that the API needs from a node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use axum::{
    body::{Body, Bytes},
    http,
};
use ed25519_dalek::Signer;
use futures::StreamExt;
use scp_backend::{
    Agreement, ByteStream, CityQuestion, ClusterError, Connections, Consensus, Consistency, Contact,
    Credentials, Duplex, Federation, JoinHint, LiveNode, Nodes, OpenFolder, OpenedFolder, Placement,
    SavedVolume, ServerCopy, ServiceHealth, SignedTreaty, Snapshot, Storage, TreatyTerms, VmCapture, VmStats,
    audit::{AuditFound, AuditSearch},
    requests::{NodeRequest, Request},
};
use scp_model::{
    Answer, Digest, ImageId, JoinTokenId, NodeId, Proposal, ResourceId, ResourceKey, Text, Timestamp, VmId,
    health::{
        alert::Alert,
        impact::{Departure, Impact},
    },
    image::{Firmware, Image, ImageContent, ImageFormat},
    unit::explain::{CopiesExplanation, Explanation, NodeVerdict, Obstacle},
};
use scp_state::State;
use sha2::Digest as _;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
};

use super::{TestCluster, name};

fn lacks<T>(what: &str) -> Result<T, ClusterError> {
    Err(ClusterError::NotFound { why: format!("this server has no {what}; ask another one").into() })
}

#[async_trait]
impl Consensus for TestCluster {
    fn node(&self) -> NodeId {
        self.node
    }

    fn now(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        Timestamp(since.as_millis().try_into().unwrap())
    }

    async fn propose(&self, proposal: Proposal) -> Result<Answer, ClusterError> {
        match self.has_quorum() {
            true => Ok(self.apply(&proposal)),
            false => Err(ClusterError::NoQuorum { why: "2 of 3 voters are silent".into() }),
        }
    }

    async fn read(&self, consistency: Consistency) -> Result<Snapshot, ClusterError> {
        match (consistency, self.has_quorum()) {
            (Consistency::Linearizable, false) => {
                Err(ClusterError::NoQuorum { why: "2 of 3 voters are silent".into() })
            }
            (Consistency::Linearizable, true) => Ok(Snapshot { state: Arc::new(self.snapshot()), age_ms: 0 }),
            (Consistency::Stale, _) => Ok(Snapshot { state: Arc::new(self.snapshot()), age_ms: 7000 }),
        }
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn agreement(&self) -> Agreement {
        let leader = self.has_quorum().then_some(self.node);
        let applied = *self.applied.borrow();
        Agreement { leader, term: 1, applied, voters: vec![self.node], learners: Vec::new() }
    }

    async fn search_audit(&self, _: AuditSearch) -> Result<AuditFound, ClusterError> {
        lacks("audit log")
    }
}

#[async_trait]
impl Nodes for TestCluster {
    async fn send(&self, _: NodeId, request: NodeRequest, _: Duration) -> Result<Bytes, ClusterError> {
        let reply = match request {
            NodeRequest::GetConsoleLog(it) => it.reply(&b"Linux version 6.1\r\nlogin: ".to_vec()),
            NodeRequest::RunProbes(it) => {
                it.reply(&vec![scp_backend::probe::Outcome::Passed; it.targets.len()])
            }
            NodeRequest::GetVmStats(it) => {
                it.reply(&VmStats { cpu_time_ms: 12_000, memory_rss_kib: 2048, ..VmStats::default() })
            }
            other => return Err(ClusterError::refused(format!("this server does not answer {other:?}"))),
        };
        Ok(reply.unwrap())
    }

    fn services(&self) -> Vec<ServiceHealth> {
        Vec::new()
    }

    fn copies(&self) -> Vec<ServerCopy> {
        Vec::new()
    }

    fn live_nodes(&self) -> BTreeMap<NodeId, LiveNode> {
        BTreeMap::new()
    }

    async fn contacts(&self) -> BTreeMap<NodeId, Contact> {
        BTreeMap::new()
    }

    async fn test_alert(&self, _: &Alert, _: Option<scp_model::ProjectId>) -> Result<(), Text> {
        Err("this server sends no warnings".into())
    }

    async fn servers_there(&self, _: Vec<NodeId>) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
}

#[async_trait]
impl Placement for TestCluster {
    fn impact(&self, _: &State, _: NodeId, _: Departure) -> Impact {
        Impact::default()
    }

    async fn explain(&self, _state: &State, vm: VmId) -> Result<Explanation, ClusterError> {
        let obstacle = Some(Obstacle::Memory { needs: 512, free: 100, total: 1024 });
        Ok(Explanation {
            vm,
            summary: "it waits: no node is feasible".into(),
            nodes: vec![NodeVerdict { node: self.node, name: name("n1"), obstacle }],
            remedy: Some("scpctl node uncordon n1".into()),
        })
    }

    fn explain_copies(&self, _: &State, _: ResourceKey) -> Result<CopiesExplanation, ClusterError> {
        lacks("scheduler")
    }
}

#[async_trait]
impl Credentials for TestCluster {
    fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.key.sign(message).to_bytes()
    }

    fn certificate(&self) -> Result<String, ClusterError> {
        lacks("certificate")
    }

    fn database_authority(&self) -> Result<String, ClusterError> {
        lacks("databases")
    }

    fn join_hint(&self) -> JoinHint {
        JoinHint { ca_fingerprint: [7; 32], mesh_address: "10.0.0.1:7443".parse().unwrap() }
    }

    fn join_token_text(&self, id: JoinTokenId, secret: &[u8; 16]) -> String {
        format!("SCP-{id}-{}", uuid::Uuid::from_bytes(*secret))
    }
}

#[async_trait]
impl Storage for TestCluster {
    async fn take_image(&self, _: ImageId, mut body: ByteStream) -> Result<ImageContent, ClusterError> {
        let mut bytes = Vec::new();
        while let Some(chunk) = body.next().await {
            bytes.extend_from_slice(
                &chunk.map_err(|error| ClusterError::Internal { why: error.to_string() })?,
            );
        }

        if bytes.starts_with(b"lies") {
            let why = "the image has a backing file, which could be any file of the server".into();
            return Err(ClusterError::BadContent { code: "backing_file", why });
        }

        let digest = Digest(sha2::Sha256::digest(&bytes).into());
        let size_bytes = bytes.len() as u64;
        let format = ImageFormat::Raw;
        Ok(ImageContent { format, size_bytes, virtual_size_bytes: size_bytes, digest, manifest: digest })
    }

    async fn take_disk(&self, image: ImageId, body: ByteStream) -> Result<ImageContent, ClusterError> {
        self.take_image(image, body).await
    }

    async fn image_piece(&self, _: &Image, _: Digest) -> Result<Bytes, ClusterError> {
        lacks("images")
    }

    async fn firmware(&self, _: ImageId) -> Option<Result<Firmware, Text>> {
        None
    }

    async fn read_volume(&self, _: ResourceId) -> Result<(u64, ByteStream), ClusterError> {
        lacks("volumes")
    }

    async fn capture_vm(&self, _: VmId, _: &[ResourceId]) -> Result<VmCapture, ClusterError> {
        lacks("volumes")
    }

    async fn open_backup_folder(&self, _: OpenFolder) -> Result<OpenedFolder, ClusterError> {
        lacks("folders for backups")
    }

    async fn backups(&self, _: ResourceId) -> Result<Vec<SavedVolume>, ClusterError> {
        Ok(Vec::new())
    }

    async fn read_backup(&self, _: ResourceId, _: SavedVolume) -> Result<(u64, ByteStream), ClusterError> {
        lacks("folders for backups")
    }
}

#[async_trait]
impl Connections for TestCluster {
    async fn console(&self, _: VmId) -> Result<Box<dyn Duplex>, ClusterError> {
        let (ours, mut guest) = tokio::io::duplex(1024);
        tokio::spawn(async move {
            let _ = guest.write_all(b"login: ").await;
            let mut line = vec![0; 1024];
            while let Ok(count @ 1..) = guest.read(&mut line).await {
                let _ = guest.write_all(&line[..count].to_ascii_uppercase()).await;
            }
        });
        Ok(Box::new(ours))
    }

    /// Connects to the same mock guest as the console.
    async fn screen(&self, vm: VmId) -> Result<Box<dyn Duplex>, ClusterError> {
        self.console(vm).await
    }

    async fn connect(&self, vm: VmId, _: u16) -> Result<Box<dyn Duplex>, ClusterError> {
        self.console(vm).await
    }

    async fn connect_database(&self, _: ResourceId) -> Result<Box<dyn Duplex>, ClusterError> {
        lacks("databases")
    }

    async fn terminal(
        &self,
        _: NodeId,
        _: scp_model::app::InstanceKey,
    ) -> Result<Box<dyn Duplex>, ClusterError> {
        Err(ClusterError::NotFound { why: "no instance runs in this test".into() })
    }
}

#[async_trait]
impl Federation for TestCluster {
    async fn offer_treaty(&self, _: TreatyTerms, _: &str, _: &str) -> Result<String, ClusterError> {
        lacks("key for treaties")
    }

    async fn sign_treaty(&self, _: &str, _: Option<&str>, _: &str) -> Result<SignedTreaty, ClusterError> {
        lacks("key for treaties")
    }

    async fn ask_city(&self, _: CityQuestion) -> Result<http::Response<Body>, ClusterError> {
        lacks("link to another city")
    }
}

//! Probes of the router, applications, shares and iSCSI targets on this node.

use std::{net::Ipv4Addr, sync::Arc};

use anyhow::{Context, Result, ensure};
use scp_cluster::probe::{HttpCheck, Outcome, ShareUsage};
use scp_host::gateway::Stream;
use scp_model::{
    ResourceId,
    app::{InstanceKey, order::InstanceRun},
};
use tokio::net::TcpStream;

use super::Applications;

impl Applications {
    pub(crate) async fn probe_router(&self, port: u16, address: Option<Ipv4Addr>) -> Result<()> {
        if let Some(address) = address {
            let networks = self.networks.as_ref().context("the router's server has no tenant networks")?;
            let checked = networks.check_address(None, address).map_err(anyhow::Error::msg);
            checked.with_context(|| format!("the router's address {address} is unreachable"))?;
        }
        let connected = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await;
        connected.map(drop).with_context(|| format!("the router does not listen at port {port}"))
    }

    /// The release to which this node's router sends an application's requests.
    pub(crate) fn routed_release(&self, app: ResourceId) -> Option<u64> {
        scp_host::lock(&self.routed).as_ref()?.app(app)?.status.live
    }

    pub(crate) fn probe_entrance(&self, external: ResourceId, address: Ipv4Addr) -> Result<Outcome> {
        let networks = self.networks.as_ref().context("the server of its address has no tenant networks")?;
        let checked = networks.check_address(Some(external), address).map_err(anyhow::Error::msg);
        checked.with_context(|| format!("its address {address} is unreachable"))?;
        // If this node could not apply its network configuration, report the outcome as unknown, not as a
        // failure: the error may concern an unrelated virtual router.
        let unknown = |why| {
            Outcome::Unknown(format!("the networks of the server with its address {address} fail: {why}"))
        };
        Ok(networks.trouble().map_or(Outcome::Passed, unknown))
    }

    pub(crate) async fn probe_application(&self, pool: &str, http: Option<&HttpCheck>) -> Result<()> {
        let opened = scp_router::open_pool(&self.router_run, pool).await;
        let mut stream: Box<dyn Stream> = Box::new(opened.context("the router reaches no instance")?);
        let Some(HttpCheck { host, path, has_inner_tls, failure_status_min }) = http else { return Ok(()) };
        if *has_inner_tls {
            stream = scp_router::probe::start_tls(stream).await.context("TLS with an instance failed")?;
        }
        let status = scp_router::probe::get(stream, host, path).await;
        let status = status.with_context(|| format!("GET {path} got no response"))?;
        ensure!(status.as_u16() < *failure_status_min, "GET {path} returned {status}");
        Ok(())
    }

    pub(crate) async fn probe_worker(self: &Arc<Self>, key: InstanceKey) -> Result<()> {
        let facts = self.instance_facts().await?;
        let runs = facts.iter().any(|fact| fact.key == key && matches!(fact.run, InstanceRun::Healthy(_)));
        ensure!(runs, "its process is not running");
        Ok(())
    }

    pub(crate) async fn probe_share(&self, volume: ResourceId) -> Result<ShareUsage> {
        // Read the volume's size before the file system's usage. If the NFS server restarts on a grown volume
        // in between, the usage is then never from a smaller volume than reported.
        let volume_bytes = self.shares.served_bytes(volume).context("its NFS server is not running")?;
        let scp_share::Usage { used_bytes, total_bytes, used_inodes, total_inodes } =
            self.shares.probe(volume).await?;
        Ok(ShareUsage { used_bytes, total_bytes, used_inodes, total_inodes, volume_bytes })
    }

    pub(crate) fn probe_iscsi_target(&self, volume: ResourceId) -> Result<()> {
        ensure!(self.iscsi.is_ready(volume), "its iSCSI target is not running");
        Ok(())
    }
}

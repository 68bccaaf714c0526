//! Gives this node's router its configuration, and keeps a certificate of the city's CA for host names that have no other.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use scp_agent::routing::{certified_names, is_same, routing};
use scp_mesh::{HttpsIdentity, HttpsKey};
use scp_model::{
    Kind, NodeId,
    routing::{HostCertificate, Routing},
};
use scp_state::State;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::Applications;
use crate::{
    freshness, issuer::Issuer, machine::Published, proposer::Proposer, renewal::ask_voters,
    services::Service, wire::CertifyRouter,
};

/// Each round is also the router's health check.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Less than it takes to start an instance.
const CERTIFY_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct RouterConfiguration {
    apps: Arc<Applications>,
    me: NodeId,
    published: Published,
    applied: watch::Receiver<u64>,
    fresh: watch::Receiver<Option<Instant>>,
    certificate: watch::Receiver<Option<HostCertificate>>,
    /// With the state from which it was derived. None: this node has not been up to date since it started.
    order: Option<(Arc<State>, Routing)>,
}

impl RouterConfiguration {
    pub(super) fn new(
        apps: Arc<Applications>,
        proposer: &Proposer,
        fresh: watch::Receiver<Option<Instant>>,
        certificate: watch::Receiver<Option<HostCertificate>>,
    ) -> Self {
        let published = proposer.published.clone();
        Self {
            apps,
            me: proposer.me(),
            applied: published.applied(),
            published,
            fresh,
            certificate,
            order: None,
        }
    }
}

impl Service for RouterConfiguration {
    const NAME: &str = "router";
    const FINISHES_ROUND: bool = true;

    async fn reconcile(&mut self) -> Result<()> {
        if freshness::is_caught_up(&self.fresh) {
            let state = self.published.state();
            let is_known = self.order.as_ref().is_some_and(|(known, _)| is_same(known, &state));
            if !is_known || self.certificate.has_changed().unwrap_or(false) {
                let mut order = routing(&state, self.me);
                let certificate = self.certificate.borrow_and_update().clone();
                order.certificates.extend(certificate.filter(|_| order.https.is_some()));
                self.order = Some((state, order));
            }
        }
        let Some((_, order)) = &self.order else { return Ok(()) };
        let applied = self.apps.router.apply(order).await;
        let gate = if order.pools.is_empty() { Ok(()) } else { self.apps.volumes.ensure_gate().await };
        applied.and(gate).context("applications are not reached through this server")
    }

    async fn wait(&mut self) {
        let Some((known, _)) = self.order.as_ref().filter(|_| freshness::is_caught_up(&self.fresh)) else {
            return tokio::time::sleep(CERTIFY_INTERVAL).await;
        };
        let changed = async {
            while is_same(known, &self.published.state()) && self.applied.changed().await.is_ok() {}
        };
        let mut certificate = self.certificate.clone();
        tokio::select! {
            _ = timeout(PROBE_INTERVAL, changed) => {}
            Ok(()) = certificate.changed() => {}
        }
    }
}

pub(super) struct RouterCertificate {
    proposer: Proposer,
    issuer: Arc<Issuer>,
    /// A restarted `scpd` finds the certificate there, so the router is never without one.
    file: PathBuf,
    identity: Option<HttpsIdentity>,
    latest: watch::Sender<Option<HostCertificate>>,
}

fn for_router(identity: &HttpsIdentity) -> Option<HostCertificate> {
    let found = scp_router::inspect(identity.pem(), identity.pem()).ok()?;
    Some(HostCertificate { hosts: found.hosts, chain: found.chain, key: identity.pem().to_owned() })
}

impl RouterCertificate {
    pub(super) fn new(apps: &Applications, proposer: Proposer, issuer: Arc<Issuer>) -> Self {
        let file = apps.router_run.join("certificate.pem");
        let authority = issuer.directory.load_https().ok().flatten().map(|https| https.authority_pem());
        let identity = std::fs::read_to_string(&file).ok().and_then(|pem| HttpsIdentity::from_pem(&pem).ok());
        let identity = identity.filter(|identity| Some(identity.authority_pem()) == authority);
        let latest = watch::Sender::new(identity.as_ref().and_then(for_router));
        Self { proposer, issuer, file, identity, latest }
    }

    pub(super) fn follow(&self) -> watch::Receiver<Option<HostCertificate>> {
        self.latest.subscribe()
    }

    fn has(&self, names: &[String]) -> bool {
        self.latest.borrow().as_ref().is_some_and(|it| names.iter().all(|name| it.hosts.contains(name)))
    }
}

impl Service for RouterCertificate {
    const NAME: &str = "router-certificate";

    async fn reconcile(&mut self) -> Result<()> {
        let (state, now) = (self.proposer.published.state(), self.proposer.clock.now());
        if state.resources_of(Kind::AppSettings).next().is_none() {
            return Ok(());
        }
        let names = certified_names(&state);
        if self.identity.as_ref().is_some_and(|it| !it.is_due(now)) && self.has(&names) {
            return Ok(());
        }
        let key = HttpsKey::generate()?;
        let public_half = Bytes::copy_from_slice(key.public_half());
        let papers = match self.issuer.has_key() {
            true => self.issuer.certify_router(self.proposer.me(), &public_half).map_err(|it| it.why),
            false => ask_voters(&self.proposer, CertifyRouter { public_half }).await,
        };
        let identity = HttpsIdentity::new(&key, &papers.map_err(anyhow::Error::msg)?)?;
        self.latest.send_replace(for_router(&identity));
        let identity = self.identity.insert(identity);
        self.file.parent().map_or(Ok(()), scp_host::file::make_dir)?;
        scp_host::file::replace(&self.file, identity.pem().as_bytes())?;
        ensure!(
            self.has(&names),
            "the voter that signed the router's certificate does not know all host names yet"
        );
        Ok(())
    }

    async fn wait(&mut self) {
        let has_router = self.identity.is_some();
        tokio::time::sleep(if has_router { PROBE_INTERVAL } else { CERTIFY_INTERVAL }).await;
    }
}

//! Renews this node's identity and HTTPS certificates at half of their lifetime, or when the node's name or address changes.

use std::{net::IpAddr, sync::Arc, time::Duration};

use anyhow::anyhow;
use bytes::Bytes;
use scp_api::requests::Request;
use scp_mesh::{HttpsIdentity, HttpsKey, HttpsPapers, Identity, IdentityDirectory, Mesh, certificate, renew};
use scp_model::Name;

use crate::{
    issuer::Issuer,
    proposer::Proposer,
    serve,
    services::Service,
    wire::{self, CertifyHttps},
};

/// How often it is looked at, which costs next to nothing. Validity is days; but when a city comes back from
/// a long outage, nodes hear each other again only when all have renewed.
const INTERVAL: Duration = Duration::from_secs(5);
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// Without a majority to confirm it, the own clock has to do.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(20);

/// Renews the certificate of this node.
pub struct Renewal {
    pub proposer: Proposer,
    pub issuer: Arc<Issuer>,
    pub directory: IdentityDirectory,
    pub mesh: Mesh,
    pub https: serve::Certificate,
}

/// What a certificate was issued for.
type Names = Option<(Name, IpAddr, IpAddr)>;

/// The service that runs a [`Renewal`], with the certificates in use.
pub struct NodeCertificates {
    renewal: Renewal,
    identity: Identity,
    issued_for: Names,
    https: Option<HttpsIdentity>,
    https_issued_for: Names,
}

impl Service for NodeCertificates {
    const NAME: &str = "node-certificates";

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        let clock = &self.renewal.proposer.clock;
        // A clock that is wrong would have certificates made that nobody accepts.
        clock.confirmed(CONFIRMED_WITHIN).await;
        let (names, now) = (self.renewal.names(), clock.now());
        // They may have changed before this service started, and a voter that signs may not know them yet.
        let addresses: Vec<IpAddr> = names.iter().flat_map(|(_, mesh, api)| [*mesh, *api]).collect();
        let is_due = |https: &HttpsIdentity| https.is_due(now) || !https.has_addresses(&addresses);
        if names.is_some() && (names != self.https_issued_for || self.https.as_ref().is_none_or(is_due)) {
            match self.renewal.renew_https().await {
                Ok(renewed) => (self.https, self.https_issued_for) = (Some(renewed), names.clone()),
                // Voters of the release before cannot do it yet, and browsers are in no hurry.
                Err(why) => tracing::debug!(%why, "there is no new certificate for HTTPS yet"),
            }
        }
        let renamed = self.issued_for.is_some() && names != self.issued_for
            || !certificate::has_addresses(self.identity.chain()[0].as_ref(), &addresses);
        if renamed || renew::is_due(self.identity.certificate(), clock.now()) {
            let renewed = self.renewal.renew(&self.identity).await;
            self.identity = renewed.map_err(|why| anyhow!("the certificate was not renewed: {why}"))?;
            tracing::info!("the certificate was renewed");
        }
        self.issued_for = names;
        Ok(())
    }

    async fn wait(&mut self) {
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Renewal {
    pub fn into_service(self, identity: Identity) -> NodeCertificates {
        let (issued_for, https) = (self.names(), self.stored_https());
        NodeCertificates { renewal: self, identity, https_issued_for: issued_for.clone(), issued_for, https }
    }

    fn names(&self) -> Names {
        let state = self.proposer.published.state();
        let profile = &state.nodes.get(&self.proposer.me())?.profile;
        Some((profile.name.clone(), profile.mesh_address.ip(), profile.api_address.ip()))
    }

    fn stored_https(&self) -> Option<HttpsIdentity> {
        let stored = self.directory.load_https();
        let stored = stored.inspect_err(|error| tracing::warn!(%error, "a new key for HTTPS will be made"));
        let stored = stored.ok()??;
        self.https.replace_https(&stored).ok()?;
        Some(stored)
    }

    async fn renew_https(&self) -> Result<HttpsIdentity, String> {
        let key = HttpsKey::generate().map_err(|error| error.to_string())?;
        let papers = self.certify_https(key.public_half()).await?;
        let renewed = HttpsIdentity::new(&key, &papers).map_err(|error| error.to_string())?;
        self.https.replace_https(&renewed).map_err(|error| error.to_string())?;
        self.directory.store_https(&renewed, &papers.authority).map_err(|error| error.to_string())?;
        Ok(renewed)
    }

    async fn certify_https(&self, public_half: &[u8]) -> Result<HttpsPapers, String> {
        if self.issuer.has_key() {
            return self.issuer.certify_https(self.proposer.me(), public_half).map_err(|refusal| refusal.why);
        }
        ask_voters(&self.proposer, CertifyHttps { public_half: Bytes::copy_from_slice(public_half) }).await
    }

    async fn renew(&self, identity: &Identity) -> Result<Identity, String> {
        let renewed = if self.issuer.has_key() {
            let pem = self.issuer.renew(self.proposer.me()).map_err(|refusal| refusal.why)?;
            Identity::new(identity.key.clone(), &pem, identity.authority_pem()).map_err(|e| e.to_string())?
        } else {
            let mut askable: Vec<_> = self.proposer.raft.status().borrow().voters.iter().copied().collect();
            // After a long absence the voters that this node knows may all be gone; whoever has found it
            // since may be one of today's.
            askable.extend(self.mesh.connected());
            renew::renew(&*self.proposer.transport, &askable, identity, ASK_TIMEOUT)
                .await
                .map_err(|error| error.to_string())?
        };
        self.directory.store(&renewed).map_err(|error| error.to_string())?;
        self.mesh.reload(renewed.clone()).map_err(|error| error.to_string())?;
        self.https.replace(&renewed).map_err(|error| error.to_string())?;
        Ok(renewed)
    }
}

/// Has the first voter that answers certify a key.
pub(crate) async fn ask_voters<R: Request + Clone>(
    proposer: &Proposer,
    request: R,
) -> Result<R::Reply, String> {
    let voters = proposer.raft.status().borrow().voters.clone();
    let mut last = "there is no voter to ask".to_owned();
    for voter in voters {
        match wire::call(&*proposer.transport, voter, request.clone(), ASK_TIMEOUT).await {
            Ok(reply) => return Ok(reply),
            Err(error) => last = error.to_string(),
        }
    }
    Err(last)
}

//! Keeps this node's certificates fresh, that of its identity and that for HTTPS: at half of their lives, or when its name or
//! address changed.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use scp_mesh::{
    HttpsIdentity, HttpsKey, HttpsPapers, Identity, IdentityDirectory, Lane, Mesh, certificate, renew,
};
use scp_model::Name;
use tokio_util::sync::CancellationToken;

use crate::{
    issuer::Issuer,
    proposer::Proposer,
    serve,
    wire::{self, Ask},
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

impl Renewal {
    pub async fn run(self, mut identity: Identity, stop: CancellationToken) {
        let mut ticks = tokio::time::interval(INTERVAL);
        let mut issued_for = self.names();
        let (mut https, mut https_issued_for) = (self.stored_https(), issued_for.clone());
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = ticks.tick() => {}
            }
            // A clock that is wrong would have certificates made that nobody accepts.
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.proposer.clock.confirmed(CONFIRMED_WITHIN) => {}
            }
            let names = self.names();
            let now = self.proposer.clock.now();
            // They may have changed before this loop began, and a voter that signs may not know them yet.
            let addresses: Vec<IpAddr> = names.iter().flat_map(|(_, mesh, api)| [*mesh, *api]).collect();
            let is_due = |https: &HttpsIdentity| https.is_due(now) || !https.has_addresses(&addresses);
            if names.is_some() && (names != https_issued_for || https.as_ref().is_none_or(is_due)) {
                match self.renew_https().await {
                    Ok(renewed) => (https, https_issued_for) = (Some(renewed), names.clone()),
                    // Voters of the release before cannot do it yet, and browsers are in no hurry.
                    Err(why) => tracing::debug!(%why, "there is no new certificate for HTTPS yet"),
                }
            }
            let renamed = issued_for.is_some() && names != issued_for
                || !certificate::has_addresses(identity.chain()[0].as_ref(), &addresses);
            if !renamed && !renew::is_due(identity.certificate(), self.proposer.clock.now()) {
                issued_for = names;
                continue;
            }
            match self.renew(&identity).await {
                Ok(renewed) => {
                    tracing::info!("the certificate was renewed");
                    identity = renewed;
                    issued_for = names;
                }
                Err(why) => {
                    tracing::warn!(%why, "the certificate was not renewed; trying again in some seconds")
                }
            }
        }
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
        ask_voters(&self.proposer, &Ask::CertifyHttps { public_half: Bytes::copy_from_slice(public_half) })
            .await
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
pub(crate) async fn ask_voters(proposer: &Proposer, ask: &Ask) -> Result<HttpsPapers, String> {
    let ask = wire::pack(ask).map_err(|refusal| refusal.why)?;
    let voters = proposer.raft.status().borrow().voters.clone();
    let mut last = "there is no voter to ask".to_owned();
    for voter in voters {
        match proposer.transport.request(voter, Lane::Forward, ask.clone(), ASK_TIMEOUT).await {
            Ok(answer) => return wire::unpack(Lane::Forward, &answer).map_err(|refusal| refusal.why),
            Err(error) => last = error.to_string(),
        }
    }
    Err(last)
}

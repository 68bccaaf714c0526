//! Issues certificates with the CA's key, on nodes that have the city key to decrypt it.
//!
//! The encrypted CA key is in the state, so every node has it. The city key is a file that only voters get:
//! the first node generates it, and a new voter requests it from the others.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result};
use scp_mesh::{
    Authority, CityKey, HttpsPapers, IdentityDirectory, Refusal, RefusalKind, Transport, authority::Subject,
    https,
};
use scp_model::{Digest, NodeId, PublicKey, ResourceId, node::NodeProfile, tenancy::City};
use scp_raft::Raft;
use scp_state::State;
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::machine::Published,
    peers::wire::{self, GetCityKey, StoreCityKey},
    workloads::database_certificates::service,
};

/// Interval at which a node checks whether it has become a voter and lacks the city key. It is short, because
/// until the new voter has the key, the only copy may be on one disk.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Issues certificates on a node that is authorised to.
pub struct Issuer {
    pub directory: IdentityDirectory,
    pub published: Published,
    pub clock: Arc<dyn scp_mesh::Clock>,
}

impl Issuer {
    /// Issues a node certificate in PEM for the key with which the node authenticated in its TLS handshake.
    pub fn issue(&self, public_key: PublicKey, profile: &NodeProfile) -> Result<String> {
        let authority = self.authority()?;
        let subject = Subject::of(public_key, profile);
        Ok(authority.issue(&subject, self.clock.now())?)
    }

    /// Returns the certificate subject of a member, with the names that the state has for it.
    fn subject(&self, node: NodeId) -> Result<Subject, Refusal> {
        let member =
            self.published.state().nodes.get(&node).map(|node| Subject::of(node.public_key, &node.profile));
        member.ok_or_else(|| Refusal::new(RefusalKind::Forbidden, format!("{node} is no member of the city")))
    }

    /// A new certificate for a member.
    pub fn renew(&self, node: NodeId) -> Result<String, Refusal> {
        let subject = self.subject(node)?;
        let authority = self.authority().map_err(not_here)?;
        let certificate = authority.issue(&subject, self.clock.now()).map_err(not_here)?;
        // After a CA change, append the new CA's certificate, because the node may not know it yet.
        let has_successor =
            scp_mesh::certificate::all_from_pem(&certificate).is_ok_and(|chain| chain.len() > 1);
        Ok(certificate + if has_successor { authority.certificate_pem() } else { "" })
    }

    /// Returns a certificate of the HTTPS CA that is restricted to these domains and the city's servers.
    pub fn limited(&self, domains: &[String]) -> Result<String> {
        let state = self.published.state();
        let servers: Vec<Subject> =
            state.nodes.values().map(|node| Subject::of(node.public_key, &node.profile)).collect();
        Ok(self.https_authority()?.limited(domains, &servers, self.clock.now())?)
    }

    /// Returns the CA that issued this node's mesh and HTTPS certificates; `None` if different CAs issued the
    /// two.
    pub fn authority_in_use(&self) -> Option<String> {
        let identity = self.directory.load().ok()??;
        let https = self.directory.load_https().ok()??;
        if identity.authority_der() != https.authority_der() {
            return None;
        }

        Some(identity.authority_pem().to_owned())
    }

    /// Stores the city key for a CA that is about to replace the current one ([`StoreCityKey`]). Only voters may send it.
    pub fn store_next_key(&self, from: NodeId, next: &StoreCityKey, raft: &Raft) -> Result<(), Refusal> {
        self.require_voter(from, raft)?;
        if self.directory.load_city_key_of(Some(next.authority)).is_ok_and(|key| key.is_some()) {
            return Ok(());
        }
        self.directory
            .store_city_key_of(Some(next.authority), &CityKey::from_bytes(next.key))
            .map_err(not_here)
    }

    fn require_voter(&self, node: NodeId, raft: &Raft) -> Result<(), Refusal> {
        let is_voter = raft.status().borrow().voters.contains(&node);
        if !is_voter || !self.published.state().nodes.contains_key(&node) {
            return Err(Refusal::new(RefusalKind::Forbidden, "only voters are given the city key"));
        }
        Ok(())
    }

    /// Certifies a member's key for HTTPS.
    pub fn certify_https(&self, node: NodeId, public_half: &[u8]) -> Result<HttpsPapers, Refusal> {
        let subject = self.subject(node)?;
        https::issue(&self.https_authority()?, public_half, &subject, self.clock.now()).map_err(not_here)
    }

    /// Issues the certificate that a member's proxy presents to a database's clients.
    pub fn certify_database(
        &self,
        node: NodeId,
        database: ResourceId,
        public_half: &[u8],
    ) -> Result<HttpsPapers, Refusal> {
        self.subject(node)?;
        let service = service(&self.published.state(), database)
            .ok_or_else(|| not_here("there is no such database"))?;
        https::issue_for_service(&self.https_authority()?, public_half, &service, self.clock.now())
            .map_err(not_here)
    }

    /// Issues the certificate that a member's router presents for a host name without a certificate of its
    /// own.
    pub fn certify_router(
        &self,
        node: NodeId,
        name: &str,
        public_half: &[u8],
    ) -> Result<HttpsPapers, Refusal> {
        self.subject(node)?;
        let mut names = scp_agent::routing::certified_names(&self.published.state());
        names.retain(|known| known == name);
        if names.is_empty() {
            return Err(not_here("this voter does not know the host name yet"));
        }

        let service = scp_mesh::authority::Service { names, addresses: Vec::new() };
        https::issue_for_service(&self.https_authority()?, public_half, &service, self.clock.now())
            .map_err(not_here)
    }

    fn https_authority(&self) -> Result<Authority, Refusal> {
        let key = self.city_key(&self.published.state()).map_err(not_here)?;
        https::https_authority(self.authority().map_err(not_here)?, &key).map_err(not_here)
    }

    /// Whether this node has the key needed to issue certificates.
    pub fn has_key(&self) -> bool {
        self.city_key(&self.published.state()).is_ok()
    }

    pub(crate) fn authority(&self) -> Result<Authority> {
        let state = self.published.state();
        let key = self.city_key(&state)?;
        let city = state.city.as_ref().context("the city is not initialised")?;
        let authority = Authority::unseal(city.id, &city.ca_certificate, &city.ca_key_sealed, &key)?;
        Ok(authority.with_cross_certificates(city.cross_certificates()))
    }

    fn city_key(&self, state: &State) -> Result<CityKey> {
        let key = self.directory.load_city_key_of(key_name(state))?;
        key.context("this node is not a voter and cannot issue certificates")
    }

    /// Returns the city key, which decrypts the CA's private key ([`GetCityKey`]). Only voters receive it.
    pub fn city_key_for(&self, asker: NodeId, raft: &Raft) -> Result<[u8; 32], Refusal> {
        self.require_voter(asker, raft)?;
        Ok(*self.city_key(&self.published.state()).map_err(not_here)?.bytes())
    }

    /// Fetches the city key once this node has become a voter.
    pub async fn keep_key(&self, raft: Raft, transport: Arc<dyn Transport>, stop: CancellationToken) {
        let mut ticks = tokio::time::interval(ASK_INTERVAL);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = ticks.tick() => {}
            }
            if self.has_key() {
                return;
            }
            self.fetch_key(&raft, &*transport).await;
        }
    }

    /// On a voter, asks the other nodes for the city key once.
    pub(crate) async fn fetch_key(&self, raft: &Raft, transport: &dyn Transport) {
        let voters = raft.status().borrow().voters.clone();
        if voters.contains(&transport.node()) {
            // Ask non-voters too. A city of two nodes has one voter, so when that role moves, the node that
            // has the key is a non-voter.
            let others = self.published.state().nodes.keys().copied().collect::<Vec<_>>();
            let others = others.into_iter().filter(|node| !voters.contains(node));
            let askable: Vec<NodeId> = voters.iter().copied().chain(others).collect();
            self.ask_for_key(&askable, transport).await;
        }
    }

    async fn ask_for_key(&self, askable: &[NodeId], transport: &dyn Transport) {
        let me = transport.node();
        for holder in askable.iter().copied().filter(|node| *node != me) {
            let Ok(bytes) = wire::call(transport, holder, GetCityKey {}, ASK_TIMEOUT).await else { continue };
            let key = CityKey::from_bytes(bytes);
            let state = self.published.state();
            if !opens(&state, &key) {
                tracing::warn!(%holder, "a node sent a city key that does not open the authority");
                continue;
            }

            match self.directory.store_city_key_of(key_name(&state), &key) {
                Ok(()) => tracing::info!(%holder, "received the city key"),
                Err(error) => tracing::warn!(%error, "cannot keep the city key"),
            }

            return;
        }
    }
}

fn opens(state: &State, key: &CityKey) -> bool {
    let city = state.city.as_ref();
    city.is_some_and(|city| {
        Authority::unseal(city.id, &city.ca_certificate, &city.ca_key_sealed, key).is_ok()
    })
}

/// The fingerprint under which the current CA's key is stored, or `None` for the city's first CA.
fn key_name(state: &State) -> Option<Digest> {
    let is_first = state.city.as_ref()?.former_authorities.is_empty();
    if is_first { None } else { fingerprint(state) }
}

/// The fingerprint of the city's CA.
pub fn fingerprint(state: &State) -> Option<Digest> {
    let der = scp_mesh::certificate::from_pem(&state.city.as_ref()?.ca_certificate).ok()?;
    Some(scp_mesh::certificate::fingerprint(&der))
}

/// Whether certificates of this CA (PEM) must be renewed, because the city has replaced it.
pub fn is_replaced(state: &State, authority: &str) -> bool {
    state.city.as_ref().is_some_and(|city| city.has_replaced(authority))
}

fn not_here(why: impl ToString) -> Refusal {
    Refusal::new(RefusalKind::NotHere, why.to_string())
}

/// The keys of the city's members, for the mesh. `None` until the state contains the city.
pub fn members(state: &State) -> Option<Arc<scp_mesh::Members>> {
    let city = state.city.as_ref()?;
    let former = city
        .former_authorities
        .iter()
        .take(City::CROSS_CERTIFICATES_MAX)
        .map(|authority| &*authority.certificate);
    let members: scp_mesh::Members = state.nodes.iter().map(|(id, node)| (*id, node.public_key)).collect();

    // Record the state's time, because a node that is not listed may simply have joined later.
    Some(Arc::new(
        members.known_until(state.time).with_authorities([&*city.ca_certificate].into_iter().chain(former)),
    ))
}

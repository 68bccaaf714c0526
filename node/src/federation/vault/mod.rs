//! Backups in a partner city: both the city that sends them and the one that stores them.
//!
//! ```text
//!   home                                                  partner
//!   the backup target ───────────────┬─ POST /vault ──▶ any node ─▶ the node with the vault ─▶ store
//!   service ─▶ restore ─▶ session ───┘  over the link    treaty?
//! ```
//! A vault's backups are those of a target: see [`scp_backup::partner`]. The generations of release 0.3 are still hosted and
//! restored: see [`scp_backup::vault`].
//!
//! # Guarantees
//! - The partner gets ciphertext, and the ids, sizes and times of objects.
//! - No request removes or replaces intact data. The partner removes a generation by its own clock.
//! - A restore gives the bytes that were saved, or fails.
//!
//! # Failure paths
//! - The partner hangs or is cut off: the request times out, and the run ends and is repeated later. Nothing else waits for it.
//! - The node that runs a backup fails: another one starts over.

pub mod crypto;
pub(crate) mod restore;
pub mod service;
mod setup;
mod target;

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use axum::{Extension, Router, body::to_bytes, extract::State, http::HeaderMap, routing::post};
use bytes::Bytes;
use scp_api_core::cities::FromCity;
use scp_backend::{
    CityQuestion,
    requests::{SLOW, UseHostedVault, VERSION},
    vault::{VaultReply, VaultRequest},
};
pub use scp_backup::vault::VaultError;
use scp_backup::{
    partner::retention,
    vault::{
        failed,
        store::{Limits, Store},
    },
};
use scp_model::{Kind, Name, ResourceId, ResourceKey};

use crate::{
    consensus::proposer::Proposer, federation::cities::Cities, peers::wire, startup::services::Service,
};

const PATH: &str = "/vault";
/// Maximum message size: enough for one piece of backup data, or for the listing of 100,000 objects.
const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Timeout for an entire request with its reply. The link has a shorter limit for the start of the reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which expired files are removed from the backups that this city stores for partners. It is
/// long, because each pass examines every file that is deleted but still retained.
const TARGET_EXPIRY_INTERVAL_MS: u64 = 10 * 60 * 1000;
/// Texts of temporary failures. The city that owns the vault recognises them by this exact wording.
const NO_QUORUM: &str = "it has no quorum";
const HOST_UNREACHABLE: &str = "the server with the vault does not answer";

/// This node's handling of vaults: this city's backups in partner cities, and the partners' backups stored here.
pub struct Vaults {
    proposer: Proposer,
    cities: Arc<Cities>,
    store: Arc<Store>,
    targets_expired_at_ms: AtomicU64,
}

impl Vaults {
    pub fn new(proposer: Proposer, cities: Arc<Cities>, data_dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            proposer,
            cities,
            store: Arc::new(Store::new(data_dir.join("vaults"))),
            targets_expired_at_ms: AtomicU64::new(0),
        })
    }

    /// The HTTP route that serves partner cities' vault requests.
    pub fn router(self: &Arc<Self>) -> Router {
        let serve =
            async |State(vaults): State<Arc<Self>>, Extension(from): Extension<FromCity>, body: Bytes| {
                let reply = vaults.serve(from.0, &body).await;
                scp_codec::encode(VERSION, &reply).unwrap_or_default()
            };
        Router::new().route(PATH, post(serve)).with_state(self.clone())
    }

    /// Answers a partner city, through the node that has its vault.
    async fn serve(&self, treaty: ResourceId, body: &[u8]) -> Result<VaultReply, String> {
        let request =
            scp_codec::decode(VERSION, body, MESSAGE_BYTES_MAX).map_err(|error| error.to_string())?;
        self.proposer.raft.linearizable().await.map_err(|error| format!("{NO_QUORUM}: {error}"))?;

        let state = self.proposer.published.state();
        let known = state.resources.get(&ResourceKey { kind: Kind::Treaty, id: treaty });
        let city = known.ok_or("it has left the treaty")?.name.clone();
        let (_, terms) = state.vault_treaty(&city, self.proposer.clock.now())?;

        let hosted = state.residency.hosted_vaults.get(&city).filter(|vault| vault.city == terms.city);
        let hosted = hosted.ok_or_else(|| {
            format!("it has no vault for this city. Its administrator runs: scpctl backup vault host {city} --quota SIZE")
        })?;
        if hosted.node == self.proposer.me() {
            return self.use_hosted(city, request).await;
        }

        let reply =
            wire::call(&*self.proposer.transport, hosted.node, UseHostedVault { city, request }, SLOW).await;
        reply.map_err(|error| format!("{HOST_UNREACHABLE}: {error}"))?
    }

    /// Executes a request on this node's disk.
    pub async fn use_hosted(&self, city: Name, request: VaultRequest) -> Result<VaultReply, String> {
        let state = self.proposer.published.state();
        let me = self.proposer.me();
        let hosted = state.residency.hosted_vaults.get(&city).filter(|vault| vault.node == me);
        let hosted = hosted.ok_or("the vault is not on this server")?;

        let country = state.nodes.get(&me).map(|node| node.profile.country);
        if request.adds_data() && country != state.city.as_ref().map(|city| city.country) {
            return Err("the server with the vault is no longer in the country that the treaty names".into());
        }

        let now = self.proposer.clock.now();
        let limits = Limits { quota_bytes: hosted.quota_bytes, keep_s_max: hosted.keep_s_max, now };
        let store = self.store.clone();
        let reply = tokio::task::spawn_blocking(move || store.execute(&city, limits, &request)).await;
        reply.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Sends a request to this city's vault in a partner city.
    pub async fn ask(&self, partner: &Name, request: &VaultRequest) -> Result<VaultReply, VaultError> {
        let state = self.proposer.published.state();
        let now = self.proposer.clock.now();
        let (treaty, _) =
            state.vault_treaty(partner, now).map_err(|why| VaultError::Unreachable(why.into()))?;
        let question = CityQuestion { treaty: treaty.id, path: PATH.into(), headers: HeaderMap::new() };

        let body = scp_codec::encode(VERSION, request).map_err(failed)?;
        let exchange = async {
            let answer = self.cities.post(question, body.into()).await.map_err(|error| error.to_string())?;
            if !answer.status().is_success() {
                return Err(format!(
                    "{partner} takes no backups ({}); does it run release 0.3?",
                    answer.status()
                ));
            }

            let body = to_bytes(answer.into_body(), MESSAGE_BYTES_MAX).await;
            let body = body.map_err(|error| format!("the answer of {partner} broke off: {error}"))?;
            let reply = scp_codec::decode::<Result<VaultReply, String>>(VERSION, &body, MESSAGE_BYTES_MAX);
            reply.map_err(|error| format!("the answer of {partner} cannot be read: {error}"))
        };

        let reply = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let reply = reply.unwrap_or_else(|_| Err(format!("{partner} does not answer in time")));
        let outcome = reply.map_err(VaultError::Unreachable)?;
        outcome.map_err(|why| {
            let why = printable(&why);
            failed(format!("{partner} reports: {why}"))
        })
    }
}

/// Bounds a partner's error text, and removes its control characters.
fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(scp_state::limits::MESSAGE_BYTES_MAX).collect()
}

/// Removes the backups on this node whose retention has ended. It uses only the files, so it works without a
/// treaty.
pub struct VaultExpiry(pub Arc<Vaults>);

impl VaultExpiry {
    async fn expire_targets(&self) -> anyhow::Result<()> {
        let Vaults { proposer, store, targets_expired_at_ms, .. } = &*self.0;
        let elapsed_ms = proposer.clock.now().0.abs_diff(targets_expired_at_ms.load(Ordering::Relaxed));
        if elapsed_ms < TARGET_EXPIRY_INTERVAL_MS || proposer.raft.linearizable().await.is_err() {
            return Ok(());
        }

        let store = store.clone();
        let state = proposer.published.state();
        let now = proposer.clock.now();
        let keep_s_max =
            move |city: &Name| state.residency.hosted_vaults.get(city).map(|vault| vault.keep_s_max);
        let removed = tokio::task::spawn_blocking(move || retention::remove_expired(&store, now, keep_s_max));
        removed.await?.context("expired files of a partner city's backup target cannot be removed")?;
        targets_expired_at_ms.store(now.0, Ordering::Relaxed);
        Ok(())
    }

    async fn expire_generations(&self) -> anyhow::Result<()> {
        let store = self.0.store.clone();
        let now = self.0.proposer.clock.now();

        // List the expired backups, but remove them only with a quorum: an isolated server may have a wrong clock.
        let listed = store.clone();
        let expired = tokio::task::spawn_blocking(move || listed.expired(now)).await??;
        if expired.is_empty() || self.0.proposer.raft.linearizable().await.is_err() {
            return Ok(());
        }

        let now = self.0.proposer.clock.now();
        let removed = tokio::task::spawn_blocking(move || store.remove_expired(now)).await?;
        removed.context("expired backups of a partner city cannot be removed")
    }
}

impl Service for VaultExpiry {
    const NAME: &str = "vault-expiry";

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        let generations = self.expire_generations().await;
        self.expire_targets().await.and(generations)
    }

    async fn wait(&mut self) {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
    }
}

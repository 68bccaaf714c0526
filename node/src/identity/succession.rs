//! Prepares the replacement of the city's CA, on a voter that has the present CA's key.
//!
//! ```text
//! new CA, new city key ─▶ the voters store the key ─▶ ReplaceAuthority is committed ─▶ every node renews its certificates
//! ```
//! A key is stored under the fingerprint of its CA, so an attempt that is never committed replaces nothing.

use std::time::Duration;

use anyhow::bail;
use futures::future::join_all;
use scp_mesh::CityKey;
use scp_model::{NodeId, command::ReplaceAuthority};

use crate::{
    consensus::proposer::Proposer,
    identity::issuer::Issuer,
    peers::wire::{self, StoreCityKey},
};

/// Timeout for storing the key: long enough for a sync on a busy disk.
const STORED_WITHIN: Duration = Duration::from_secs(5);

pub async fn prepare(
    proposer: &Proposer,
    issuer: &Issuer,
    stolen: Option<NodeId>,
) -> anyhow::Result<ReplaceAuthority> {
    proposer.raft.linearizable().await?;
    let present = issuer.authority()?;
    let state = proposer.published.state();

    let (next, cross_certificate) = present.successor(proposer.clock.now())?;
    let key = CityKey::generate()?;
    let key_sealed = next.seal(&key)?;
    let authority = next.fingerprint();
    issuer.directory.store_city_key_of(Some(authority), &key)?;

    let voters = proposer.raft.status().borrow().voters.clone();
    let others = state.nodes_up().map(|node| node.id);
    let others =
        others.filter(|node| voters.contains(node) && *node != proposer.me() && Some(*node) != stolen);
    let store = |node| {
        wire::call(&*proposer.transport, node, StoreCityKey { authority, key: *key.bytes() }, STORED_WITHIN)
    };
    let stored = join_all(others.map(store).collect::<Vec<_>>()).await;
    if let Some(Err(error)) = stored.first()
        && stored.iter().all(Result::is_err)
    {
        bail!("no second voter has stored the new key: {error}");
    }

    let replaces = present.certificate_pem().to_owned();
    let certificate = next.certificate_pem().to_owned();
    Ok(ReplaceAuthority { replaces, certificate, cross_certificate, key_sealed, stolen })
}

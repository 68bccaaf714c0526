//! The route by which partner cities [countersign](scp_backend::countersign) this city's audit chain.

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::{Query, State as Shared},
    http::StatusCode,
    routing::get,
};
use scp_api_core::{cities::FromCity, shared::Server};
use scp_backend::countersign::{PATH, point, statement};
use serde::Deserialize;
use tokio::sync::Semaphore;

use crate::v1;

/// The hash of our audit log that the querying city has stored.
#[derive(Deserialize)]
struct Held {
    entry: Option<u64>,
    hash: Option<String>,
}

pub(super) fn route(server: Server) -> Router {
    // Answering may read the whole audit log, so serve one partner request at a time.
    Router::new().route(PATH, get(answer)).with_state((server, Arc::new(Semaphore::new(1))))
}

async fn answer(
    Shared((server, turn)): Shared<(Server, Arc<Semaphore>)>,
    Extension(FromCity(treaty)): Extension<FromCity>,
    Query(held): Query<Held>,
) -> Result<String, (StatusCode, String)> {
    let unavailable = |why: String| (StatusCode::SERVICE_UNAVAILABLE, why);
    let _turn = turn.try_acquire().map_err(|_| unavailable("another city is being answered".into()))?;
    let held = held.entry.zip(held.hash).and_then(|(entry, hash)| point(&v1::AuditHash { entry, hash }));
    statement(&*server.shared.cluster, treaty, held).await.map_err(|error| unavailable(error.to_string()))
}

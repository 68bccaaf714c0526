//! The interface of a second API on the HTTPS listener, whose handlers call the routes of `/v1`.

use async_trait::async_trait;
use axum::{Router, http::Method, response::Response};
use scp_client::v1::Problem;
use scp_model::operation::Workflow;

use crate::{run::Run, shared::Server};

/// Another API that is implemented on top of `/v1`. Its requests pass the same middleware: limits, metrics
/// and the audit of refusals.
#[async_trait]
pub trait Translation: Send + Sync + 'static {
    /// Builds this API's router. `v1` has the routes of `/v1`, without their middleware.
    fn routes(&self, server: Server, v1: Router) -> Router;
    /// Whether the path is one of this API's, with or without a route.
    fn serves(&self, path: &str) -> bool;
    /// Whether the route may transfer a whole disk. Such a request has no time limit, but is aborted if the
    /// caller's permission is revoked.
    fn is_transfer(&self, method: &Method, route: &str) -> bool;
    /// Returns the error message of a response that `finish` has not processed yet.
    fn error_message<'a>(&self, response: &'a Response) -> Option<&'a str>;
    /// Adds this API's error body and headers to the response for a path that it [serves](Self::serves).
    async fn finish(&self, path: &str, response: Response, request_id: &str) -> Response;
    /// Runs one attempt of an operation that this API implements.
    async fn execute(&self, run: &Run, work: &Workflow, v1: Router) -> Result<(), Problem>;
}

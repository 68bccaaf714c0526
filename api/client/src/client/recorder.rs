//! Records what calls would send, so that a dry run tries the very requests that follow it.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use reqwest::Method;

use super::{Client, Result, Routes};
use crate::v1::{DRY_RUN_REQUESTS_MAX, DryRun, DryRunRequest, DryRunResult, Problem};

#[derive(Default)]
struct Recorder(Mutex<Vec<DryRunRequest>>);

impl Routes for Recorder {
    fn call(&self, method: Method, target: String, body: Bytes) -> BoxFuture<'_, Result<Bytes, Problem>> {
        let request = DryRunRequest {
            method: method.to_string(),
            path: target.trim_end_matches('?').to_owned(),
            if_match: None,
            body: serde_json::from_slice(&body).ok(),
        };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(request);
        Box::pin(ready(Ok(Bytes::new())))
    }
}

impl Client {
    /// Makes a dry run of the calls of `change`, which must not read. They go to a client without a connection, whose
    /// responses are empty, so the first call that returns data is the last.
    pub async fn rehearse<T>(&self, change: impl AsyncFn(&Client) -> Result<T>) -> Result<DryRunResult> {
        let recorder = Arc::new(Recorder::default());
        let _ = change(&Self::in_process(recorder.clone())?).await;
        let requests = std::mem::take(&mut *recorder.0.lock().unwrap_or_else(PoisonError::into_inner));

        let mut all = DryRunResult::default();
        for part in requests.chunks(DRY_RUN_REQUESTS_MAX) {
            let result = self.dry_run(&DryRun { requests: part.to_vec() }).await?;
            all.consequences.extend(result.consequences);
            all.refusal = result.refusal;
            if all.refusal.is_some() {
                break;
            }
        }
        Ok(all)
    }
}

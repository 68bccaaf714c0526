//! Client methods for the two-person rule and for erasure.

use super::{Client, Result};
use crate::{routes, v1::Approval};

impl Client {
    pub async fn approve(&self, number: u64) -> Result<Approval> {
        self.json(routes::approve_request::call(&number.to_string())).await
    }

    pub async fn close_approval(&self, number: u64) -> Result<()> {
        self.bytes(routes::close_request::call(&number.to_string())).await.map(drop)
    }
}

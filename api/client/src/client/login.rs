//! Client methods for logins.

use std::time::Duration;

use serde::Serialize;

use super::{Client, Result};
use crate::{
    routes,
    v1::{Token, TokenRequestWithCode},
};

/// Timeout of one attempt to log in. The node may wait for a directory server or, several times, for a quorum.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);

impl Client {
    /// Like [`Client::login`], but also works for a user with TOTP.
    pub async fn login_with_code(&self, request: &TokenRequestWithCode) -> Result<Token> {
        self.request_token(request).await
    }

    pub(super) async fn request_token(&self, request: &impl Serialize) -> Result<Token> {
        let mut call = routes::login::call().body(request);
        call.attempt_timeout = LOGIN_TIMEOUT;
        self.json(call).await
    }
}

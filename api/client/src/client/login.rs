//! Client methods for second factors and the console's certificate.

use std::time::Duration;

use reqwest::Method;
use serde::Serialize;

use super::{Client, Result, send::Call};
use crate::v1::{
    Certificate, ConsoleCertificateSet, Token, TokenRequestWithCode, TotpEnable, TotpOffer, User,
};

/// Timeout of one attempt to log in. The node may wait for a directory server or, several times, for a quorum.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);

impl Client {
    /// Like [`Client::login`], but also works for a user with TOTP.
    pub async fn login_with_code(&self, request: &TokenRequestWithCode) -> Result<Token> {
        self.request_token(request).await
    }

    pub(super) async fn request_token(&self, request: &impl Serialize) -> Result<Token> {
        let mut call = Call::new(Method::POST, &["v1", "tokens"]).body(request);
        call.attempt_timeout = LOGIN_TIMEOUT;
        self.json(call).await
    }

    pub async fn offer_totp(&self, user: &str) -> Result<TotpOffer> {
        self.json(Call::new(Method::POST, &["v1", "users", user, "totp"])).await
    }

    pub async fn enable_totp(&self, user: &str, request: &TotpEnable) -> Result<User> {
        self.json(Call::new(Method::PUT, &["v1", "users", user, "totp"]).body(request)).await
    }

    pub async fn disable_totp(&self, user: &str) -> Result<User> {
        self.json(Call::new(Method::DELETE, &["v1", "users", user, "totp"])).await
    }

    pub async fn console_certificate(&self) -> Result<Certificate> {
        self.get(&["v1", "console-certificate"]).await
    }

    pub async fn set_console_certificate(&self, request: &ConsoleCertificateSet) -> Result<Certificate> {
        self.json(Call::new(Method::PUT, &["v1", "console-certificate"]).body(request)).await
    }

    pub async fn delete_console_certificate(&self) -> Result<()> {
        self.delete(&["v1", "console-certificate"], None).await
    }
}

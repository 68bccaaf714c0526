//! Access tokens for the mail relay, by the client credentials grant (RFC 6749, section 4.4).

use std::{sync::Mutex, time::Duration};

use anyhow::{Result, bail};
use reqwest::{Url, header::CONTENT_TYPE, redirect::Policy};
use scp_host::{lock, outbound};
use scp_model::{app::settings::MailOauth, encryption::secret::is_sealed};
use serde_json::Value;
use tokio::time::Instant;

use crate::identity::secrets::Unreadable;

const TIMEOUT: Duration = Duration::from_secs(20);
const LIFETIME_S_MAX: u64 = 3600;

/// The cached access token, with the OAuth client settings it was issued for and the time at which to renew
/// it. Microsoft throttles clients that do not reuse tokens.
static CACHE: Mutex<Option<(MailOauth, String, Instant)>> = Mutex::new(None);

pub(super) fn forget_token() {
    *lock(&CACHE) = None;
}

pub(super) async fn token(client: &MailOauth) -> Result<String> {
    let cached = lock(&CACHE).clone();
    if let Some((_, token, _)) = cached.filter(|(owner, _, until)| owner == client && Instant::now() < *until)
    {
        return Ok(token);
    }
    if is_sealed(client.client_secret.as_bytes()) {
        return Err(Unreadable::Locked.into());
    }

    let fields = [
        ("grant_type", "client_credentials"),
        ("client_id", client.client_id.as_str()),
        ("client_secret", client.client_secret.as_str()),
        ("scope", client.scope.as_str()),
    ];

    // A form body has the same encoding as a query string.
    let form = Url::parse_with_params("form:/", fields)?.query().unwrap_or_default().to_owned();
    let http = outbound::http_client(None)?.timeout(TIMEOUT).redirect(Policy::none()).build()?;
    let request = http.post(&client.token_url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let response = request.body(form).send().await.map_err(reqwest::Error::without_url)?;
    let status = response.status();
    let body = response.json::<Value>().await.unwrap_or_default();
    let Some(token) = body["access_token"].as_str() else {
        let why = body["error_description"].as_str().or(body["error"].as_str()).unwrap_or("no token");
        bail!(
            "status {status}: {:.300}",
            why.replace(&client.client_secret, "***").replace(['\r', '\n'], " ")
        );
    };

    let lifetime = Duration::from_secs(body["expires_in"].as_u64().unwrap_or(0).min(LIFETIME_S_MAX));
    *lock(&CACHE) = Some((client.clone(), token.to_owned(), Instant::now() + lifetime / 2));
    Ok(token.to_owned())
}

//! Connections to other networks: the city's outbound proxy with its test, and the client of the mail relay.

mod oauth;
pub(crate) mod smtp;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reqwest::{Url, redirect::Policy};
use scp_backend::requests::TestOutbound;
use scp_host::{keys::Keyring, outbound};
use scp_model::{Text, encryption::secret::key_of};
use scp_state::State;
use tokio::{net::TcpStream, time::timeout};

use crate::{
    consensus::machine::Published,
    identity::secrets::{self, Unreadable},
    texts::{self, explained},
};

/// Timeout of an outbound connection test. It is shorter than the time for which the API waits for a node.
const TEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Makes this process use the city's outbound proxy setting. A node without the city's secret cannot decrypt
/// the proxy's login, and uses the proxy without it.
pub(crate) fn follow(published: Published, keyring: Keyring) {
    outbound::follow(Some(Box::new(move || {
        let state = published.state();
        let mut proxy = state.app_settings().outbound_proxy.clone()?;
        proxy.login = proxy.login.and_then(|login| unseal(&state, &keyring, &login).ok());
        Some(proxy)
    })));
}

fn unseal(state: &State, keyring: &Keyring, secret: &str) -> Result<String, Unreadable> {
    let plain = secrets::open(state, keyring, key_of(None), secret.as_bytes())?;
    Ok(String::from_utf8_lossy(&plain).into_owned())
}

/// Tests a connection to an outside destination. Returns the proxy that was used, and the outcome.
pub(crate) async fn test(request: &TestOutbound) -> (Option<String>, Result<(), Text>) {
    let url = match Url::parse(&request.url) {
        Ok(url) => url,
        Err(error) => return (None, Err(texts::url_invalid(&error))),
    };

    let outcome = match timeout(TEST_TIMEOUT, Box::pin(reach(&url, request.authority.as_deref()))).await {
        Ok(outcome) => outcome.map_err(|error| explained(&error)),
        Err(_) => Err(texts::no_response_within_s(&TEST_TIMEOUT.as_secs())),
    };
    (outbound::proxy_for(&url).map(|proxy| proxy.url), outcome)
}

async fn reach(url: &Url, authority: Option<&str>) -> Result<()> {
    let host = url.host_str().with_context(texts::url_has_no_host)?;
    let port = url.port_or_known_default().unwrap_or(22);
    match outbound::proxy_for(url) {
        Some(_) if url.scheme() == "http" => {}
        Some(proxy) => drop(outbound::connect(&proxy, host, port).await?),
        None => drop(TcpStream::connect(format!("{host}:{port}")).await.with_context(texts::cannot_connect)?),
    }

    if url.scheme() == "sftp" {
        return Ok(());
    }

    let client = outbound::http_client(authority)?.redirect(Policy::none()).build()?;
    let response = client.head(url.clone()).send().await.map_err(reqwest::Error::without_url)?;
    let status = response.status();

    // Only these responses are the proxy's errors. Any other comes from the destination: a bucket, for
    // example, refuses an unsigned request.
    let is_from_proxy =
        matches!(status.as_u16(), 407 | 502..=504) || response.headers().contains_key("x-squid-error");
    ensure!(!is_from_proxy, texts::response_has_status(&status));

    Ok(())
}

//! Calls webhooks. A project's webhook reaches only what the project's own workloads may reach.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use reqwest::{ClientBuilder, RequestBuilder, Url, header::HOST};
use scp_client::v1::Notice;
use scp_host::outbound::{Loopback, http_client, proxy_for};
use scp_model::ProjectId;
use scp_state::State;
use tokio::{net::lookup_host, time::timeout};

/// Timeout of a webhook call, and of the lookup of its host. The receiver is expected to respond immediately.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn call(url: Url, notice: &Notice) -> Result<()> {
    deliver(post(client()?, url)?, notice).await
}

/// Resolves the host once, and connects to the addresses that were checked, so that a second lookup cannot lead elsewhere.
pub(super) async fn call_as(state: &State, project: ProjectId, mut url: Url, notice: &Notice) -> Result<()> {
    let host = url.host_str().unwrap_or_default().to_owned();
    let port = url.port_or_known_default().unwrap_or_default();
    let addresses = resolve(&host).await;
    let proxy = proxy_for(&url);
    if !addresses.iter().all(|address| state.lets_project_out(project, *address, port)) {
        bail!(
            "the project's network rules forbid connections to {host}:{port}; an administrator can open a destination: \
             scpctl network allow --help"
        );
    }

    // As for builds, the proxy gets a name only if no tenant controls that name's addresses.
    let is_trusted_name =
        url.domain().is_some() && proxy.as_ref().is_some_and(|proxy| proxy.resolves_for_builds(&host));
    if is_trusted_name {
        return call(url, notice).await;
    }
    let first = addresses.first().with_context(|| format!("the server finds no IPv4 address of {host}"))?;
    if url.domain().is_none() {
        return call(url, notice).await;
    }

    let direct = client()?.no_proxy().http1_only();
    let Some(proxy) = proxy else {
        let checked: Vec<SocketAddr> = addresses.iter().map(|address| (*address, port).into()).collect();
        return deliver(post(direct.resolve_to_addrs(&host, &checked), url)?, notice).await;
    };
    let tunnel = Loopback::tunnel(proxy, &first.to_string(), port)?;
    let authority = match url.port() {
        Some(port) => format!("{host}:{port}"),
        None => host.clone(),
    };
    url.set_port(Some(tunnel.port)).map_err(|()| anyhow!("it has no host"))?;
    let request = post(direct.resolve(&host, (Ipv4Addr::LOCALHOST, tunnel.port).into()), url)?;
    deliver(request.header(HOST, authority), notice).await
}

/// Returns a host's IPv4 addresses, because only IPv4 leaves a project's network.
async fn resolve(host: &str) -> Vec<Ipv4Addr> {
    let Ok(Ok(found)) = timeout(TIMEOUT, lookup_host((host, 0u16))).await else { return Vec::new() };
    found
        .filter_map(|place| if let IpAddr::V4(address) = place.ip() { Some(address) } else { None })
        .collect()
}

fn client() -> Result<ClientBuilder> {
    let client = http_client(None)?;
    Ok(client.timeout(TIMEOUT).redirect(reqwest::redirect::Policy::none()))
}

fn post(client: ClientBuilder, url: Url) -> Result<RequestBuilder> {
    Ok(client.build()?.post(url))
}

async fn deliver(request: RequestBuilder, notice: &Notice) -> Result<()> {
    let answer = request.json(notice).send().await;
    let status = answer.map_err(reqwest::Error::without_url)?.status();
    ensure!(!status.is_redirection(), "it answers {status}: give the address that it leads to");
    ensure!(status.is_success(), "it answers {status}");
    Ok(())
}

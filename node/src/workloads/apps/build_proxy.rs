//! Forwards the requests of builds to the outbound proxy, if their project's network rules allow the destination.
//!
//! The proxy gets the address that was checked. It gets a name only if no tenant controls that name's addresses.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use scp_api_core::slots::Slots;
use scp_host::outbound::{self, Request, Url, refuse};
use scp_model::{Epoch, ResourceId, app::InstanceKey, settings::outbound::OutboundProxy};
use scp_state::State;
use tokio::{
    io::AsyncReadExt,
    net::{UnixListener, UnixStream, lookup_host},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::Applications;
use crate::consensus::machine::Published;

/// Connection limit for the builds of one project. It bounds the descriptors that they take from `scpd`.
const CONNECTIONS_MAX: usize = 384;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Timeout of a DNS lookup. Behind a proxy, servers often cannot resolve public names.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Stands for an unknown public address when rules are evaluated (RFC 7600). Nothing is sent to it.
const ANYWHERE: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

pub(super) async fn serve(listener: UnixListener, apps: Arc<Applications>, published: Published) {
    let slots = Slots::new(CONNECTIONS_MAX);
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        connections.spawn(forward(client, slots.clone(), apps.clone(), published.clone()));
        while connections.try_join_next().is_some() {}
    }
}

async fn forward(
    mut client: UnixStream,
    slots: Slots,
    apps: Arc<Applications>,
    published: Published,
) -> io::Result<()> {
    // The connection begins with the key of the build.
    let app = ResourceId::from_u128(client.read_u128().await?);
    let build = InstanceKey { app, epoch: Epoch(client.read_u64().await?) };
    let project = published.state().app(app).and_then(|known| known.resource.project);
    let Some(_slot) = slots.try_take(project.into()) else {
        return refuse(&mut client, 503, "the project's builds have too many connections on this server")
            .await;
    };

    let mut request = Request::read(&mut client).await?;
    let Some(proxy) = outbound::proxy() else {
        return refuse(&mut client, 502, "the outbound proxy was removed").await;
    };
    let addresses = resolve(request.host.clone()).await;
    let checked = destination(&published.state(), &proxy, build, &request, &addresses);
    match checked {
        Ok(host) => {
            request.host = host;
            request.forward(&mut client, &proxy).await
        }
        Err(why) => {
            apps.instances.note(app, "proxy", &why);
            refuse(&mut client, 403, &why).await
        }
    }
}

async fn resolve(host: String) -> Vec<Ipv4Addr> {
    let Ok(Ok(resolved)) = timeout(LOOKUP_TIMEOUT, lookup_host((host, 0u16))).await else {
        return Vec::new();
    };
    let ipv4_addresses = resolved.filter_map(|socket| match socket.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    ipv4_addresses.collect()
}

/// Determines the host name or address to pass to the outbound proxy.
fn destination(
    state: &State,
    proxy: &OutboundProxy,
    build: InstanceKey,
    request: &Request,
    addresses: &[Ipv4Addr],
) -> Result<String, String> {
    let host = request.host.as_str();
    let port = request.port;
    let registries = &state.app_settings().registries;
    let checked: &[Ipv4Addr] = if addresses.is_empty() { &[ANYWHERE] } else { addresses };

    // Only IPv4 leaves a project's network.
    if host.starts_with('[') || !checked.iter().all(|address| state.lets_out(build, *address, port)) {
        return Err(format!("the project's network rules forbid connections to {host}:{port}"));
    }

    let mut mirrors = [&registries.pypi, &registries.npm, &registries.composer]
        .into_iter()
        .flatten()
        .chain(registries.images.values())
        .flat_map(|url| Url::parse(url));
    if proxy.resolves_for_builds(host) || mirrors.any(|mirror| mirror.host_str() == Some(host)) {
        return Ok(host.to_owned());
    }

    addresses.first().map(Ipv4Addr::to_string).ok_or_else(|| {
        format!("the server cannot resolve {host}; an administrator can add it to the build domains: scpctl proxy set --help")
    })
}

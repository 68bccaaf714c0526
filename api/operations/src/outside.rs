//! Connects a [job that reads a source](scp_workflow::job::source) to its server, if the project's network rules allow that.
//!
//! The name is resolved once, and the connection goes to an address that was checked. As for builds, the outbound proxy gets a name
//! only if an administrator trusts its domain, or has made it a mirror of images.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use scp_backend::Duplex;
use scp_host::outbound::{self, Request};
use scp_model::{Name, ProjectId, Subject};
use scp_state::State;
use scp_workflow::{Error, Result, job::source::SourceJob};
use tokio::{
    io::{AsyncWriteExt, copy_bidirectional},
    net::{TcpStream, lookup_host},
    time::timeout,
};

use crate::texts;

/// Timeout of a DNS lookup. Behind a proxy, servers often cannot resolve public names.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves one connection of the job. A refused or unreachable server ends the job, because its program would not say why.
pub(crate) async fn serve(
    state: &State,
    project: ProjectId,
    job: &SourceJob,
    mut client: impl Duplex,
) -> Result<()> {
    // The job's program reports a lost connection itself.
    let mut server = if let Some(address) = job.ssh_server() {
        connect(state, project, address.host, address.port).await?
    } else {
        let Ok(request) = Request::read(&mut client).await else { return Ok(()) };
        let server = connect(state, project, &request.host, request.port).await?;
        let _ = client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").await;
        server
    };
    let _ = copy_bidirectional(&mut client, &mut server).await;
    Ok(())
}

async fn connect(state: &State, project: ProjectId, host: &str, port: u16) -> Result<TcpStream> {
    let addresses = resolve(host).await;
    if let Some(address) = addresses.iter().find(|address| !state.lets_project_out(project, **address, port))
    {
        return Err(forbidden(state, project, *address, port));
    }

    let unreachable = |error: io::Error| {
        Error::failed(texts::source_server_unreachable(&format!("{host}:{port}"))).because(error.to_string())
    };
    let proxy = outbound::proxy().filter(|proxy| proxy.serves(host));
    let is_name = !host.starts_with('[') && host.parse::<IpAddr>().is_err();
    if let Some(proxy) = &proxy
        && is_name
        && (proxy.resolves_for_builds(&host.to_ascii_lowercase()) || is_image_mirror(state, host))
    {
        return outbound::connect(proxy, host, port).await.map_err(unreachable);
    }

    let Some(first) = addresses.first() else {
        return Err(
            Error::failed(texts::source_host_unknown(&host)).remedy(texts::check_name_or_build_domains())
        );
    };
    let connected = match &proxy {
        Some(proxy) => outbound::connect(proxy, &first.to_string(), port).await,
        None => connect_to_any(&addresses, port).await,
    };
    connected.map_err(unreachable)
}

fn is_image_mirror(state: &State, host: &str) -> bool {
    state.app_settings().registries.images.values().any(|url| {
        let mirror = url.strip_prefix("https://").and_then(|rest| rest.split([':', '/']).next());
        mirror.is_some_and(|mirror| mirror.eq_ignore_ascii_case(host))
    })
}

async fn connect_to_any(addresses: &[Ipv4Addr], port: u16) -> io::Result<TcpStream> {
    let mut outcome = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in addresses {
        let attempt = timeout(CONNECT_TIMEOUT, TcpStream::connect((*address, port))).await;
        outcome = attempt.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Returns a host's IPv4 addresses, because only IPv4 leaves a project's network.
async fn resolve(host: &str) -> Vec<Ipv4Addr> {
    let Ok(Ok(found)) = timeout(LOOKUP_TIMEOUT, lookup_host((host, 0u16))).await else { return Vec::new() };
    found
        .filter_map(|place| if let IpAddr::V4(address) = place.ip() { Some(address) } else { None })
        .collect()
}

fn forbidden(state: &State, project: ProjectId, address: Ipv4Addr, port: u16) -> Error {
    let error = Error::failed(texts::rules_forbid_source(&format!("{address}:{port}")));
    if !state.needs_allowance(project, address, port) {
        return error;
    }

    let name = state.name_of(Subject::Project(project)).map_or_else(|| project.to_string(), Name::to_string);
    let allow = format!("scpctl network allow {address} tcp:{port} --project {name}");
    error.remedy(texts::administrator_can_open_source().colon(&allow))
}

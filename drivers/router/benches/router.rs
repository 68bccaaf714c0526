//! Benchmarks the router against HAProxy, and measures its memory.
//!
//! ```text
//!   wrk ──TLS, HTTP/1.1──▶ router or HAProxy, each on all cores ──▶ a second HAProxy that answers with 1 KiB
//! ```
//! Both have the same certificate, set the same headers and reuse their connections to the upstream. Only the router writes
//! an access log. They take turns, and the median of the pairs' ratios counts. On a busy machine the CPU time of a request
//! is more reliable than the rate. The router is the `scpd` that `SCP_BENCH_SCPD` names, by default a release build.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, Empty};
use hyper::{
    Request,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::{
    process::{Pid, Resource, Rlimit, getrlimit, setrlimit},
    thread::UnshareFlags,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use scp_host::{namespace::NAMES, process};
use scp_model::{
    NodeId, ResourceId,
    database::endpoint::NodeAddress,
    site::routing::{Backend, HostCertificate, HttpRoute, Pool, Routing},
};
use scp_router::{Config, Limits, Router};
use serde_json::json;
use tokio::{net::TcpStream, time::sleep};
use tokio_rustls::TlsConnector;

const TURNS: usize = 7;
const ROUTES: u32 = 1_000;
const IDLE_CONNECTIONS: usize = 5_000;
const RATE_GOAL: f64 = 0.9;
const MEMORY_GOAL_MIB: f64 = 64.0;
const HOST: &str = "app-0.example.org";
const ROUTER: &str = "127.0.0.1:8443";
const HAPROXY: &str = "127.0.0.1:9443";
const UPSTREAM: &str = "127.0.0.1:3000";

fn main() -> Result<()> {
    isolate()?;
    let dir = tempfile::tempdir()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(measure(dir.path()));
    for name in ["router.pid", "haproxy.pid", "upstream.pid"] {
        runtime.block_on(process::kill(&dir.path().join(name)))?;
    }

    result
}

/// Moves the benchmark into its own network namespace, named `bench`.
fn isolate() -> Result<()> {
    #[allow(unsafe_code, reason = "rustix has no safe unshare")]
    // SAFETY: only unsharing the table of file descriptors is unsafe.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::NEWNET) }
        .context("the benchmark must run as root")?;

    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;

    let script = format!(
        "mount --make-rprivate /; mkdir -p {NAMES}; mount -t tmpfs none {NAMES}; ip link set lo up; ip netns attach bench $$"
    );
    output(Command::new("sh").args(["-ec", &script])).map(drop)
}

async fn measure(dir: &Path) -> Result<()> {
    let routing = routing()?;
    let HostCertificate { chain, key, .. } = &routing.certificates[0];
    fs::write(dir.join("site.pem"), format!("{chain}{key}"))?;

    let answer =
        format!("http-request return status 200 content-type text/plain string {}", "x".repeat(1024));
    start_haproxy(dir, "upstream", UPSTREAM, &format!("\n{answer}")).await?;

    let haproxy = start_haproxy(dir, "haproxy", HAPROXY, &proxy_section(dir)).await?;
    let scpd = std::env::var_os("SCP_BENCH_SCPD").context("run it with: cargo xtask bench router")?;
    let (program, run, logs) = (scpd.into(), dir.to_owned(), dir.join("logs"));
    let router =
        Router::new(Config { program, run, logs, identity: dir.to_owned(), me: NodeId(1), gate_port: 0 });
    let restart = async || {
        router.apply(&Routing::default()).await?;
        router.apply(&routing).await?;
        process::find(&dir.join("router.pid")).context("the router has ended")
    };
    compare(restart().await?, haproxy)?;

    // The router keeps fewer idle HTTP/2 connections than the clients open.
    let kept_http2 = Limits::default().idle_http2_connections.min(IDLE_CONNECTIONS);
    for (name, alpn, kept) in
        [("router_memory", "http/1.1", IDLE_CONNECTIONS), ("router_memory_http2", "h2", kept_http2)]
    {
        let (pid, connector) = (restart().await?, connector(chain, alpn)?);
        let opened =
            stream::iter(0..IDLE_CONNECTIONS).map(|_| idle_connection(&connector)).buffer_unordered(16);
        let _connections: Vec<_> = opened.try_collect().await?;
        sleep(Duration::from_secs(2)).await;

        let open = router.stats().await?.connections;
        ensure!(open == kept, "{open} idle connections are open instead of {kept}");

        // Measure anonymous memory. The rest of the resident set is the code of `scpd`, which all processes of a node share.
        let (value, resident) = (memory_mib(pid, "RssAnon:")?, memory_mib(pid, "VmRSS:")?);
        let met = value <= MEMORY_GOAL_MIB;
        println!(
            "{}",
            json!({ "name": name, "value": value, "unit": "MiB", "goal": MEMORY_GOAL_MIB, "met": met })
        );
        println!("{}", json!({ "name": format!("{name}_rss"), "value": resident, "unit": "MiB" }));
    }

    Ok(())
}

/// Builds a configuration in which each route has its own pool, backend and certificate.
fn routing() -> Result<Routing> {
    let mut routing = Routing { https: Some(ROUTER.parse()?), ..Routing::default() };
    for number in 0..ROUTES {
        let (name, host) = (format!("app-{number}"), format!("app-{number}.example.org"));
        let made = rcgen::generate_simple_self_signed([host.clone()])?;
        let (chain, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        routing.certificates.push(HostCertificate { hosts: vec![host.clone()], chain, key });

        let (place, address) =
            (NodeAddress { node: NodeId(1), address: [127, 0, 0, 1].into() }, UPSTREAM.parse()?);
        let backend =
            Backend { id: name.clone(), place, namespace: "bench".into(), address, is_draining: false };
        routing.pools.insert(name.clone(), Pool { backends: vec![backend], ..Pool::default() });

        let owner = ResourceId::from_u128(number.into());
        routing.routes.push(HttpRoute { host, path: String::new(), pool: name, allows_http: false, owner });
    }
    Ok(routing)
}

fn proxy_section(dir: &Path) -> String {
    format!(
        " ssl crt {}/site.pem alpn h2,http/1.1
        http-request set-header X-Forwarded-For %[src]
        http-request set-header X-Forwarded-Proto https
        http-request set-header X-Forwarded-Host %[req.hdr(host)]
        http-request set-header X-Forwarded-Port 443
        http-reuse always
        server upstream {UPSTREAM}",
        dir.display()
    )
}

/// Starts HAProxy. `section` continues the configuration line that binds the address.
async fn start_haproxy(dir: &Path, name: &str, address: &str, section: &str) -> Result<Pid> {
    let [config, pid, log] = ["cfg", "pid", "log"].map(|extension| dir.join(name).with_extension(extension));
    let threads = if address == UPSTREAM { "nbthread 1\n" } else { "" };
    let common =
        "maxconn 1000\ndefaults\nmode http\ntimeout connect 1s\ntimeout client 75s\ntimeout server 75s";
    fs::write(&config, format!("global\n{threads}{common}\nlisten site\nbind {address}{section}\n"))?;
    process::start(Command::new("haproxy").arg("-f").arg(&config), &pid, &log)?;

    loop {
        let pid = process::find(&pid).with_context(|| {
            format!("HAProxy has ended: {}", fs::read_to_string(&log).unwrap_or_default())
        })?;
        if TcpStream::connect(address).await.is_ok() {
            return Ok(pid);
        }
        sleep(Duration::from_millis(20)).await;
    }
}

struct Turn {
    rate: f64,
    cpu_us: f64,
}

fn compare(router: Pid, haproxy: Pid) -> Result<()> {
    let pair = |_| Ok((load(router, ROUTER)?, load(haproxy, HAPROXY)?));
    let pairs = (0..TURNS).map(pair).collect::<Result<Vec<_>>>()?;
    let median = |of: fn(&(Turn, Turn)) -> f64| {
        let mut values: Vec<f64> = pairs.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values[TURNS / 2]
    };

    for (name, value, unit) in [
        ("router_requests", median(|it| it.0.rate), "1/s"),
        ("router_requests_haproxy", median(|it| it.1.rate), "1/s"),
        ("router_cpu_us", median(|it| it.0.cpu_us), "us"),
        ("router_cpu_us_haproxy", median(|it| it.1.cpu_us), "us"),
        ("router_cpu", median(|it| it.0.cpu_us / it.1.cpu_us), "times haproxy"),
    ] {
        println!("{}", json!({ "name": name, "value": value, "unit": unit }));
    }

    let value = median(|it| it.0.rate / it.1.rate);
    let (unit, met) = ("times haproxy", value >= RATE_GOAL);
    println!(
        "{}",
        json!({ "name": "router_rate", "value": value, "unit": unit, "goal": RATE_GOAL, "met": met })
    );
    Ok(())
}

fn load(proxy: Pid, address: &str) -> Result<Turn> {
    let before = cpu_us(proxy)?;
    let (host, url) = (format!("Host: {HOST}"), format!("https://{address}/"));
    let report =
        output(Command::new("wrk").args(["-t1", "-c64", "-d3s", "--timeout", "10s", "-H", &host, &url]))?;
    ensure!(!report.contains("Non-2xx") && !report.contains("Socket errors"), "requests failed: {report}");

    let numbers = || -> Option<(f64, f64)> {
        let requests = report.split_once(" requests in")?.0.split_whitespace().next_back()?;
        let rate = report.split_once("Requests/sec:")?.1.split_whitespace().next()?;
        Some((requests.parse().ok()?, rate.parse().ok()?))
    };
    let (requests, rate) = numbers().with_context(|| format!("wrk reported no rate: {report}"))?;
    Ok(Turn { rate, cpu_us: (cpu_us(proxy)? - before) / requests })
}

fn connector(root: &str, alpn: &str) -> Result<TlsConnector> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(root.as_bytes())?)?;
    let mut config = rustls::ClientConfig::builder_with_provider(scp_host::crypto_provider().into())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.into()];
    Ok(Arc::new(config).into())
}

/// Opens a connection and sends one request. The connection stays open until the result is dropped.
async fn idle_connection(connector: &TlsConnector) -> Result<Box<dyn Send>> {
    let stream = TcpStream::connect(ROUTER).await?;
    stream.set_nodelay(true)?;

    let stream = connector.connect(HOST.try_into()?, stream).await?;
    let request = Request::get(format!("https://{HOST}/")).body(Empty::<Bytes>::new())?;
    let (response, sender): (_, Box<dyn Send>) = if stream.get_ref().1.alpn_protocol() == Some(b"h2") {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        (sender.send_request(request).await?, Box::new(sender))
    } else {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        (sender.send_request(request).await?, Box::new(sender))
    };

    ensure!(response.status().is_success(), "a request failed with {}", response.status());
    response.collect().await?;
    Ok(sender)
}

/// User and system time of all threads.
fn cpu_us(pid: Pid) -> Result<f64> {
    const TICK_US: f64 = 10_000.0;
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()))?;
    let fields = stat.rsplit_once(") ").context("a process has no statistics")?.1.split(' ');
    fields.skip(11).take(2).map(|ticks| Ok(ticks.parse::<f64>()? * TICK_US)).sum()
}

fn memory_mib(pid: Pid, field: &str) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()))?;
    let kib = status.split_once(field).and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(kib.context("a process has no resident size")?.parse::<f64>()? / 1024.0)
}

fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let done = command.stdin(Stdio::null()).output().with_context(|| format!("cannot start {program}"))?;
    ensure!(done.status.success(), "{program} failed: {}", String::from_utf8_lossy(&done.stderr));
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

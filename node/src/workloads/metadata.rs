//! The metadata service at `http://169.254.169.254`: the OpenStack and EC2 paths that cloud-init and others read.
//! The port on which a request arrives identifies the guest, so no authentication is needed.
//!
//! A guest can write one thing: its encrypted administrator's password, as cloudbase-init does. It can do so once, until the
//! owner clears the password, so a guest cannot fill the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use axum::body::Body;
use hyper::{Method, Request, Response, StatusCode, body::Incoming, header, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use scp_model::{
    Actor, Command, ResourceId, Subject, VmId,
    command::Amend,
    network::spec::FloatingIp,
    resource::annotation::AnnotationChange,
    vm::{PASSWORD_ATTRIBUTE, Vm},
};
use scp_state::State;
use serde_json::json;
use tokio::{net::TcpStream, sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::consensus::proposer::Proposer;

const VERSIONS_OPENSTACK: [&str; 3] = ["2013-10-17", "2018-08-27", "latest"];
/// Maximum password size, as in OpenStack. A password that is encrypted with an RSA key of 4,096 bits takes
/// 684 bytes.
const PASSWORD_BYTES_MAX: usize = 1020;
const VERSIONS_EC2: [&str; 2] = ["2009-04-04", "latest"];
/// Maximum concurrent connections per guest. Further ones are closed, so that one guest cannot use up all of
/// the server's connections.
const CONNECTIONS_MAX: u32 = 16;
/// Maximum lifetime of a connection, which is enough to read all metadata.
const CONNECTION_TIME: Duration = Duration::from_secs(30);

/// Incoming connections of guests, each with its port and VM.
pub type Visits = mpsc::Receiver<(TcpStream, ResourceId, VmId)>;

/// How many connections each guest has.
#[derive(Clone, Default)]
struct ConnectionCounts(Arc<Mutex<BTreeMap<VmId, u32>>>);

struct ConnectionPermit {
    counts: ConnectionCounts,
    vm: VmId,
}

impl ConnectionCounts {
    fn take(&self, vm: VmId) -> Option<ConnectionPermit> {
        let mut taken = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = taken.entry(vm).or_default();
        if *count >= CONNECTIONS_MAX {
            return None;
        }

        *count += 1;
        Some(ConnectionPermit { counts: self.clone(), vm })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut taken = self.counts.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = taken.get_mut(&self.vm) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&self.vm);
            }
        }
    }
}

/// Answers guests until cancelled.
pub async fn serve(visits: &mut Visits, proposer: &Proposer, stop: CancellationToken) {
    let counts = ConnectionCounts::default();
    loop {
        let next = tokio::select! {
            next = visits.recv() => next,
            () = stop.cancelled() => return,
        };
        let Some((stream, _, vm)) = next else { return };
        let Some(permit) = counts.take(vm) else { continue };

        let proposer = proposer.clone();
        tokio::spawn(async move {
            let _permit = permit;
            let service = service_fn(move |request: Request<Incoming>| {
                let proposer = proposer.clone();
                async move { Ok::<_, Infallible>(handle(&proposer, vm, request).await) }
            });

            let mut http = hyper::server::conn::http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(CONNECTION_TIME);

            // A guest that breaks off, or takes too long, gets no further response.
            let _ = timeout(CONNECTION_TIME, http.serve_connection(TokioIo::new(stream), service)).await;
        });
    }
}

async fn handle(proposer: &Proposer, vm: VmId, request: Request<Incoming>) -> Response<Body> {
    if request.method() != Method::POST || !is_password(request.uri().path()) {
        return answer(proposer, vm, &request);
    }

    let mut response = Response::new(Body::empty());
    *response.status_mut() = store_password(proposer, vm, request.into_body()).await;
    response
}

fn is_password(path: &str) -> bool {
    let version = path.strip_prefix("/openstack/").and_then(|rest| rest.strip_suffix("/password"));
    version.is_some_and(|version| VERSIONS_OPENSTACK.contains(&version))
}

async fn store_password(proposer: &Proposer, vm: VmId, body: Incoming) -> StatusCode {
    let bytes = axum::body::to_bytes(Body::new(body), PASSWORD_BYTES_MAX).await;
    let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes.to_vec()).ok());
    let Some(password) = text.filter(|text| !text.is_empty()) else { return StatusCode::BAD_REQUEST };
    let subject = Subject::Vm(vm);

    let state = proposer.published.state();
    if !state.compute.vms.contains_key(&vm) {
        return StatusCode::NOT_FOUND;
    }
    if state.annotations(subject).attribute(PASSWORD_ATTRIBUTE).is_some() {
        return StatusCode::CONFLICT;
    }

    let change = AnnotationChange::default().attribute(PASSWORD_ATTRIBUTE, Some(password));
    let annotations = Some(Box::new(change));
    let amend = Amend {
        subject,
        tag: None,
        labels: Default::default(),
        command: None,
        annotations,
        fence: None,
        protects: false,
        activity: Default::default(),
        restores: None,
    };

    match proposer.command(Actor::Leader(proposer.me()), Command::Amend(Box::new(amend))).await {
        Ok(answer) if answer.result.is_ok() => StatusCode::OK,
        Ok(_) => StatusCode::CONFLICT,
        Err(_) => StatusCode::SERVICE_UNAVAILABLE,
    }
}

fn answer(proposer: &Proposer, vm: VmId, request: &Request<Incoming>) -> Response<Body> {
    let state = &*proposer.published.state();
    let reply = |status, media, content: Vec<u8>| {
        let response = Response::builder().status(status).header(header::CONTENT_TYPE, media);
        response.body(Body::from(content)).expect("status and media type are valid")
    };

    let text = "text/plain; charset=utf-8";
    if request.method() != Method::GET {
        return reply(StatusCode::METHOD_NOT_ALLOWED, text, Vec::new());
    }
    let Some(vm) = state.compute.vms.get(&vm) else { return reply(StatusCode::NOT_FOUND, text, Vec::new()) };

    let key = scp_model::encryption::secret::key_of(Some(vm.spec.project));
    let user_data = match crate::identity::secrets::open(state, &proposer.keyring(), key, &vm.spec.user_data)
    {
        Err(crate::identity::secrets::Unreadable::Locked) => {
            return reply(StatusCode::SERVICE_UNAVAILABLE, text, Vec::new());
        }
        opened => opened.unwrap_or_default(),
    };

    match find(&files(state, vm, &user_data), request.uri().path()) {
        Some(Found::File(content)) if content.starts_with(b"{") => {
            reply(StatusCode::OK, "application/json", content)
        }
        Some(Found::File(content)) => reply(StatusCode::OK, text, content),
        Some(Found::Directory(names)) => reply(StatusCode::OK, text, names.join("\n").into_bytes()),
        None => reply(StatusCode::NOT_FOUND, text, Vec::new()),
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Found {
    File(Vec<u8>),
    Directory(Vec<String>),
}

type Files = BTreeMap<String, Vec<u8>>;

fn find(files: &Files, path: &str) -> Option<Found> {
    let path = path.trim_matches('/');
    if let Some(content) = files.get(path) {
        return Some(Found::File(content.clone()));
    }

    let folder = if path.is_empty() { String::new() } else { format!("{path}/") };
    let inside = files.keys().filter_map(|name| name.strip_prefix(&folder));
    let names: BTreeSet<String> = inside
        .map(|name| match name.split_once('/') {
            // As in EC2, SSH keys are listed as `0=name`, and all other entries by their name alone.
            Some((number, _)) if path.ends_with("/public-keys") => format!("{number}=key-{number}"),
            Some((first, _)) => format!("{first}/"),
            None => name.to_owned(),
        })
        .collect();
    (!names.is_empty()).then(|| Found::Directory(names.into_iter().collect()))
}

/// Returns all metadata files of a VM, by path.
fn files(state: &State, vm: &Vm, user_data: &[u8]) -> Files {
    let mut files = Files::new();
    let openstack = openstack_metadata(state, vm);
    let password = state.annotations(Subject::Vm(vm.id)).attribute(PASSWORD_ATTRIBUTE).unwrap_or_default();
    for version in VERSIONS_OPENSTACK {
        files.insert(format!("openstack/{version}/meta_data.json"), openstack.clone());
        files.insert(format!("openstack/{version}/vendor_data.json"), b"{}".to_vec());
        files.insert(format!("openstack/{version}/password"), password.into());
        if !user_data.is_empty() {
            files.insert(format!("openstack/{version}/user_data"), user_data.to_vec());
        }
    }

    for version in VERSIONS_EC2 {
        for (name, text) in ec2_metadata(state, vm) {
            files.insert(format!("{version}/meta-data/{name}"), text.into_bytes());
        }
        if !user_data.is_empty() {
            files.insert(format!("{version}/user-data"), user_data.to_vec());
        }
    }

    files
}

fn zone(state: &State, vm: &Vm) -> String {
    let node = vm.node().and_then(|node| state.nodes.get(&node));
    node.map(|node| node.profile.zone.to_string()).unwrap_or_default()
}

fn openstack_metadata(state: &State, vm: &Vm) -> Vec<u8> {
    let keys = vm.spec.ssh_keys.iter().enumerate().map(|(at, key)| (format!("key-{at}"), json!(key)));
    let metadata = json!({
        "uuid": vm.id.to_string(),
        "name": state.display_name(Subject::Vm(vm.id)),
        "meta": state.annotations(Subject::Vm(vm.id)).metadata,
        "hostname": vm.spec.name.hostname(),
        "project_id": vm.spec.project.to_string(),
        "availability_zone": zone(state, vm),
        "launch_index": 0,
        "public_keys": keys.collect::<serde_json::Map<_, _>>(),
    });
    metadata.to_string().into_bytes()
}

fn ec2_metadata(state: &State, vm: &Vm) -> BTreeMap<String, String> {
    let name = vm.spec.name.hostname().to_string();
    let mut metadata: BTreeMap<String, String> = [
        ("instance-id", vm.id.to_string()),
        ("instance-type", vm.spec.flavor.to_string()),
        ("ami-id", vm.spec.image.to_string()),
        ("ami-launch-index", "0".into()),
        ("hostname", name.clone()),
        ("local-hostname", name),
        ("placement/availability-zone", zone(state, vm)),
    ]
    .map(|(name, text)| (name.to_owned(), text))
    .into();

    if let Some((id, port)) = state.ports_of(vm.id).next().map(|(port, spec)| (port.id, spec)) {
        let mac = port.mac.unwrap_or_default().map(|byte| format!("{byte:02x}")).join(":");
        metadata.insert("mac".into(), mac);
        if let Some(address) = port.addresses.iter().find(|address| matches!(address, IpAddr::V4(_))) {
            metadata.insert("local-ipv4".to_owned(), address.to_string());
        }

        let floating = state.derived.resources.floating_of.get(&id);
        let floating = floating.and_then(|id| state.spec_of::<FloatingIp>(*id)?.address);
        if let Some(address) = floating {
            metadata.insert("public-ipv4".to_owned(), address.to_string());
        }
    }

    let keys = vm.spec.ssh_keys.iter().enumerate();
    metadata.extend(keys.map(|(at, key)| (format!("public-keys/{at}/openssh-key"), key.clone())));
    metadata
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_are_listed_as_cloud_init_reads_them() {
        let names =
            ["latest/meta-data/hostname", "latest/meta-data/public-keys/0/openssh-key", "latest/user-data"];
        let files: Files = names.map(|name| (name.to_owned(), b"x".to_vec())).into();
        let listed = |path| match find(&files, path) {
            Some(Found::Directory(names)) => names.join(" "),
            other => panic!("{path}: {other:?}"),
        };

        assert_eq!(listed("/"), "latest/");
        assert_eq!(listed("/latest"), "meta-data/ user-data");
        assert_eq!(listed("/latest/meta-data/"), "hostname public-keys/");
        assert_eq!(listed("/latest/meta-data/public-keys/"), "0=key-0");
        assert_eq!(listed("/latest/meta-data/public-keys/0"), "openssh-key");
        assert_eq!(find(&files, "/latest/user-data"), Some(Found::File(b"x".to_vec())));
        assert_eq!(find(&files, "/latest/user"), None);
        assert_eq!(find(&files, "/latest/../latest"), None);
    }
}

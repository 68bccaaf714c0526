//! Links with other cities, which carry requests in both directions.
//!
//! ```text
//! api ─▶ ask ─▶ an open link, or dial ──stream, HTTP/1.1──▶ the other city's node ─▶ its API, for what the treaty allows
//! ```
//! Either side may dial, and both send requests over the same link. The leader keeps a link to each city, so that a city whose
//! servers cannot be dialed is reachable too; the other nodes send their requests through a node that has a link.
//!
//! # Guarantees
//! - No data from another city is read unless an active treaty names the CA that issued its certificate.
//! - A treaty's links are closed as soon as this node learns that it was suspended, left or ended.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use arc_swap::ArcSwapOption;
use axum::{
    Router,
    body::Body,
    extract::ConnectInfo,
    http::{self, HeaderMap},
};
use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use scp_api_core::cities::FromCity;
use scp_backend::{CityQuestion, ClusterError, CutLink, NO_TREATY_HERE};
use scp_client::v1;
use scp_mesh::{CityLink, Duplex, Mesh, city::Vouching};
use scp_model::{
    Actor, Command, Kind, ResourceId, ResourceKey, Text, command::ChangeResource, resource::Spec,
    treaty::Treaty,
};
use scp_state::State;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tower::ServiceExt;

use crate::{
    consensus::proposer::Proposer,
    peers::{
        contacts::Contacts,
        wire::{self, Opening},
    },
    startup::services::Service,
    texts::worded,
};

/// Interval at which treaties and links are checked. A suspended treaty's link closes within this time plus
/// the replication delay.
const INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the start of another city's response. It exceeds that city's own request timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(35);
/// Delay after which the next address is dialled in parallel with a dial that has not succeeded yet.
const HEAD_START: Duration = Duration::from_millis(300);
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for another node of this city to open a stream, after which that node is skipped.
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);
/// How often a partner city is queried for its servers' addresses.
const TENDED_EVERY: Duration = Duration::from_secs(30);

/// Interval between attempts while the other city does not respond.
const RETRIED_EVERY: Duration = Duration::from_secs(5);
/// A link is reported as cut after being down for this long. That is longer than the other city needs to
/// elect a leader and reconnect.
const CUT_AFTER_MS: u64 = 20_000;
/// Maximum length of the reason for a cut link. It is limited because the text may come from the other city.
const WHY_CHARACTERS_MAX: usize = 300;

/// A request to another city: a `POST` if it has a body.
struct Outgoing {
    question: CityQuestion,
    body: Option<Bytes>,
}

/// This node's links to other cities.
pub struct Cities {
    mesh: OnceLock<Mesh>,
    proposer: OnceLock<Proposer>,
    /// The API's router. It holds a reference back to this object, so it is cleared when the node stops, to
    /// break the cycle.
    router: ArcSwapOption<Router>,
    links: Mutex<BTreeMap<ResourceId, Vec<CityLink>>>,
    /// The cities that did not respond to the leader's last request.
    cut: Mutex<BTreeMap<ResourceId, CutLink>>,
}

impl Default for Cities {
    fn default() -> Self {
        Self {
            mesh: OnceLock::new(),
            proposer: OnceLock::new(),
            router: ArcSwapOption::empty(),
            links: Mutex::default(),
            cut: Mutex::default(),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The service that opens and closes links to partner cities according to the treaties. See [`Cities::service`].
pub struct TreatyLinks {
    cities: Arc<Cities>,
    tended: BTreeMap<ResourceId, AbortOnDropHandle<()>>,
    contacts: Option<Arc<Contacts>>,
}

impl TreatyLinks {
    /// Reports cut links, so that `scpctl status` shows them.
    pub fn reporting_to(self, contacts: Arc<Contacts>) -> Self {
        Self { contacts: Some(contacts), ..self }
    }
}

impl Service for TreatyLinks {
    const NAME: &str = "treaty-links";

    async fn reconcile(&mut self) -> Result<()> {
        let Some(proposer) = self.cities.proposer.get() else { return Ok(()) };
        let state = proposer.published.state();
        let now = proposer.clock.now();
        let in_force = state.each::<Treaty>().filter(|(_, treaty)| treaty.is_in_force(now));
        let in_force: BTreeSet<ResourceId> = in_force.map(|(resource, _)| resource.id).collect();
        for link in self.cities.links_except(&in_force) {
            link.close("the treaty was suspended or has ended");
        }

        for (treaty, links) in lock(&self.cities.links).iter() {
            for link in links {
                self.cities.close_if_outdated(*treaty, link);
            }
        }

        let leads = proposer.raft.status().borrow().leader == Some(proposer.me());
        let mut cut = {
            let mut cut = lock(&self.cities.cut);
            cut.retain(|treaty, _| leads && in_force.contains(treaty));
            cut.clone()
        };
        cut.retain(|_, link| now.since_ms(link.since) >= CUT_AFTER_MS);

        if let Some(contacts) = &self.contacts {
            contacts.cut_links.send_replace(cut);
        }
        self.tended.retain(|_, task| !task.is_finished() || scp_mutant::on("link-never-renewed"));

        if leads {
            for treaty in in_force {
                let tend = || AbortOnDropHandle::new(tokio::spawn(self.cities.clone().tend(treaty)));
                self.tended.entry(treaty).or_insert_with(tend);
            }
        }

        Ok(())
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }
}

impl Cities {
    /// Starts serving and querying other cities.
    pub fn open(&self, mesh: Mesh, proposer: Proposer, router: Router) {
        // Ignore the results: they fail only if the values are already set, and this is called only once.
        let _ = (self.mesh.set(mesh), self.proposer.set(proposer));
        self.router.store(Some(Arc::new(router)));
    }

    /// Makes other cities reconnect, so that they see this node's new certificate.
    pub fn reconnect(&self) {
        for link in self.links_except(&BTreeSet::new()) {
            link.close("this city has replaced its CA");
        }
    }

    /// Stops serving other cities.
    pub fn close(&self) {
        self.router.store(None);
    }

    fn state(&self) -> Option<Arc<State>> {
        self.proposer.get().map(|proposer| proposer.published.state())
    }

    /// Serves an incoming link from another city's node. Returns when the link has closed.
    pub async fn serve(self: Arc<Self>, link: CityLink) {
        let Some(proposer) = self.proposer.get() else { return link.close("this node is starting") };
        let state = proposer.published.state();

        let now = proposer.clock.now();
        let mut treaties = state.each::<Treaty>();
        let known = treaties.find(|(_, treaty)| link.is_of(&treaty.authority, now).is_ok());
        match known {
            Some((resource, treaty)) if treaty.is_in_force(now) => {
                tracing::info!(city = %resource.name, address = %link.remote_address(), "another city is linked");
                self.serve_link(resource.id, link).await;
            }
            Some(_) => link.close("the treaty is suspended, or its time is over"),
            None => link.close(NO_TREATY_HERE),
        }
    }

    /// Keeps a link and serves its requests until it closes.
    async fn serve_link(self: Arc<Self>, treaty: ResourceId, link: CityLink) {
        lock(&self.links).entry(treaty).or_default().push(link.clone());
        while let Some(stream) = link.accept().await {
            let Some(router) = self.router.load_full() else { break };
            if self.close_if_outdated(treaty, &link) {
                break;
            }
            tokio::spawn(answer(stream, Router::clone(&router), treaty, link.remote_address()));
        }

        self.forget_closed();
    }

    fn forget_closed(&self) {
        let mut links = lock(&self.links);
        links.values_mut().for_each(|links| links.retain(CityLink::is_open));
        links.retain(|_, links| !links.is_empty());
    }

    /// Returns an open link for the treaty, if there is one.
    pub fn open_link(&self, treaty: ResourceId) -> Option<CityLink> {
        let links = lock(&self.links).get(&treaty)?.clone();
        links.into_iter().find(|link| link.is_open() && !self.close_if_outdated(treaty, link))
    }

    /// Opens a new link to whichever address responds first.
    async fn dial(self: &Arc<Self>, treaty: ResourceId, spec: &Treaty) -> Result<CityLink> {
        let mesh = self.mesh.get().context("this node is starting")?;
        let dials_max = if scp_mutant::on("one-address-dialed") { 1 } else { usize::MAX };
        let dials =
            spec.addresses.iter().copied().take(dials_max).zip(0u32..).map(async |(address, turn)| {
                sleep(HEAD_START * turn).await;
                mesh.connect_to_city(address, &spec.authority).await
            });

        let mut dials: FuturesUnordered<_> = dials.collect();
        let mut refusals = Vec::new();
        while let Some(dialed) = dials.next().await {
            match dialed {
                Ok(link) => {
                    tokio::spawn(self.clone().serve_link(treaty, link.clone()));
                    return Ok(link);
                }
                Err(error) => refusals.push(error.to_string()),
            }
        }

        refusals.sort();
        ensure!(!refusals.is_empty(), "no address is known");
        bail!(refusals.join("; "))
    }

    /// Sends a request to another city, and returns the response as a stream.
    pub async fn ask(self: &Arc<Self>, question: CityQuestion) -> Result<http::Response<Body>, ClusterError> {
        self.request(Outgoing { question, body: None }).await
    }

    /// Sends a request with a body to another city. The request must be idempotent, because it may arrive
    /// twice.
    pub async fn post(
        self: &Arc<Self>,
        question: CityQuestion,
        body: Bytes,
    ) -> Result<http::Response<Body>, ClusterError> {
        self.request(Outgoing { question, body: Some(body) }).await
    }

    async fn request(self: &Arc<Self>, outgoing: Outgoing) -> Result<http::Response<Body>, ClusterError> {
        let question = &outgoing.question;
        let state = self.state().ok_or_else(|| internal("this node is starting"))?;
        let key = ResourceKey { kind: Kind::Treaty, id: question.treaty };
        let deleted = || ClusterError::NotFound { why: "the treaty was deleted during this request".into() };
        let resource = state.resources.get(&key).ok_or_else(deleted)?;
        let treaty = state.spec_of::<Treaty>(question.treaty).ok_or_else(deleted)?;

        let asked = timeout(ANSWER_TIMEOUT, self.ask_any_server(&state, treaty, &outgoing)).await;
        let answer = asked.unwrap_or_else(|_| Err(anyhow!("no answer in time")));
        worded(answer).map_err(|why| ClusterError::CityUnreachable { city: resource.name.clone(), why })
    }

    async fn ask_any_server(
        self: &Arc<Self>,
        state: &State,
        treaty: &Treaty,
        outgoing: &Outgoing,
    ) -> Result<http::Response<Body>> {
        let question = &outgoing.question;
        if let Some(link) = self.open_link(question.treaty) {
            let answer = send_over(&link, outgoing).await;
            // A link to a dead server still looks open for some seconds. After a failure it is safe to try
            // another server, because queries change nothing.
            if answer.is_ok()
                || !self.is_in_force(question.treaty)
                || scp_mutant::on("lost-server-is-lost-city")
            {
                return answer;
            }
        }

        // For requests with a body, try another node's link before dialling. A backup makes thousands of
        // them, and each would wait for a dial to a city that accepts no connections.
        if outgoing.body.is_some()
            && let Some(stream) = self.through_others(state, question.treaty).await
            && let Ok(answer) = send(stream, outgoing).await
        {
            return Ok(answer);
        }

        match self.dial(question.treaty, treaty).await {
            Ok(link) => send_over(&link, outgoing).await,
            Err(why) => send(self.through_others(state, question.treaty).await.ok_or(why)?, outgoing).await,
        }
    }

    fn is_in_force(&self, treaty: ResourceId) -> bool {
        let Some(proposer) = self.proposer.get() else { return false };
        let state = proposer.published.state();
        state.spec_of::<Treaty>(treaty).is_some_and(|treaty| treaty.is_in_force(proposer.clock.now()))
    }

    /// Opens a stream over the link of another node of this city. The leader is tried first, because it keeps
    /// a link open.
    async fn through_others(&self, state: &State, treaty: ResourceId) -> Option<Duplex> {
        let proposer = self.proposer.get()?;
        if scp_mutant::on("links-not-shared") {
            return None;
        }

        let opening = wire::pack(&Opening::City { treaty }).ok()?;
        let leader = proposer.raft.status().borrow().leader;
        let mut nodes: Vec<_> =
            state.nodes.values().filter(|node| node.is_up()).map(|node| node.id).collect();
        nodes.retain(|node| *node != proposer.me());
        nodes.sort_by_key(|node| Some(*node) != leader);

        for node in nodes {
            if let Ok(stream) = proposer.transport.open(node, opening.clone(), OPEN_TIMEOUT).await {
                return Some(stream);
            }
        }

        None
    }

    /// Returns the service that keeps a link open, on the leader, for each treaty in force, and closes the
    /// links of all other treaties.
    pub fn service(self: Arc<Self>) -> TreatyLinks {
        TreatyLinks { cities: self, tended: BTreeMap::new(), contacts: None }
    }

    /// Closes a link whose peer is certified only by the CA of an earlier treaty. Returns whether it was
    /// closed.
    fn close_if_outdated(&self, treaty: ResourceId, link: &CityLink) -> bool {
        let Some(state) = self.state() else { return false };
        let treaty = state.spec_of::<Treaty>(treaty);
        let is_outdated = treaty.is_some_and(|treaty| link.relation_to(&treaty.authority).is_none());
        if is_outdated {
            link.close("the treaty names a new CA");
        }
        is_outdated
    }

    fn links_except(&self, kept: &BTreeSet<ResourceId>) -> Vec<CityLink> {
        let links = lock(&self.links);
        links
            .iter()
            .filter(|(treaty, _)| !kept.contains(treaty))
            .flat_map(|(_, links)| links.clone())
            .collect()
    }

    /// Maintains a link with a city, and queries its servers' addresses, because they may all have changed
    /// since the treaty was signed.
    async fn tend(self: Arc<Self>, treaty: ResourceId) {
        let question = CityQuestion { treaty, path: "/healthz".into(), headers: HeaderMap::new() };
        let Some(since) = self.proposer.get().map(|proposer| proposer.clock.now()) else { return };
        let answer = match self.ask(question).await {
            Ok(answer) => answer,
            Err(error) => {
                let why = match error {
                    ClusterError::CityUnreachable { why, .. } => why,
                    other => Text::of(&other),
                };
                let why = why.chars().filter(|c| !c.is_control()).take(WHY_CHARACTERS_MAX).collect();
                lock(&self.cut).entry(treaty).or_insert(CutLink { since, why: String::new() }).why = why;
                return sleep(RETRIED_EVERY).await;
            }
        };

        lock(&self.cut).remove(&treaty);
        let listed =
            answer.headers().get(v1::ADDRESSES).and_then(|header| header.to_str().ok()).unwrap_or_default();
        let addresses: Vec<SocketAddr> = listed.split(',').filter_map(|text| text.parse().ok()).collect();
        self.record_addresses(treaty, addresses).await;

        match self.open_link(treaty) {
            Some(link) => drop(timeout(TENDED_EVERY, link.closed()).await),
            None => sleep(TENDED_EVERY).await,
        }
    }

    async fn record_addresses(&self, id: ResourceId, addresses: Vec<SocketAddr>) {
        let Some(proposer) = self.proposer.get() else { return };
        let state = proposer.published.state();
        let key = ResourceKey { kind: Kind::Treaty, id };
        let Some(resource) = state.resources.get(&key) else { return };
        let Some(treaty) = state.spec_of::<Treaty>(id) else { return };
        let addresses = if addresses.is_empty() { treaty.addresses.clone() } else { addresses };

        let is_of_successor =
            |link: &CityLink| link.relation_to(&treaty.authority) == Some(Vouching::ThroughSuccessor);
        let has_successor = lock(&self.links).get(&id).is_some_and(|links| links.iter().any(is_of_successor));
        let has_new_authority = treaty.has_new_authority || has_successor;
        let noted = Treaty { addresses, has_new_authority, ..treaty.clone() };
        if noted == *treaty {
            return;
        }

        let spec = Spec::Treaty(noted);
        let change =
            Command::ChangeResource(Box::new(ChangeResource { id, basis: resource.generation, spec }));

        // The change is rejected if an administrator changed the treaty meanwhile. The next attempt uses the new version.
        if let Err(error) = proposer.command(Actor::Leader(proposer.me()), change).await {
            tracing::debug!(%error, city = %resource.name, "the new addresses of a city were not noted");
        }
    }
}

fn internal(why: &str) -> ClusterError {
    ClusterError::Internal { why: why.into() }
}

/// Sends a request over a link. If the link closes meanwhile, the error is the close reason, which may come
/// from the other city.
async fn send_over(link: &CityLink, outgoing: &Outgoing) -> Result<http::Response<Body>> {
    match async { send(link.open().await?, outgoing).await }.await {
        Err(_) if !link.is_open() => Err(anyhow::Error::msg(link.closed().await)),
        answer => answer,
    }
}

/// Sends one query on its own stream.
async fn send(stream: Duplex, outgoing: &Outgoing) -> Result<http::Response<Body>> {
    let Outgoing { question, body } = outgoing;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "an answer of another city broke off");
        }
    });

    let method = if body.is_some() { http::Method::POST } else { http::Method::GET };
    let mut request =
        http::Request::builder().method(method).uri(&question.path).header(http::header::HOST, "city");
    if let Some(headers) = request.headers_mut() {
        headers.extend(question.headers.clone());
    }

    let body = match body.clone() {
        Some(bytes) => Body::from(bytes),
        None => Body::empty(),
    };
    let request = request.body(body)?;
    let answer = sender.send_request(request).await?;
    Ok(answer.map(Body::new))
}

/// Serves the single request of a stream.
async fn answer(stream: Duplex, router: Router, treaty: ResourceId, address: SocketAddr) {
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(FromCity(treaty));
        request.extensions_mut().insert(ConnectInfo(address));
        let router = router.clone();
        async move { Ok::<_, Infallible>(call_router(router, request).await) }
    });

    let mut server = hyper::server::conn::http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).keep_alive(false);

    if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, %address, "a question of another city broke off");
    }
}

async fn call_router(router: Router, request: http::Request<Incoming>) -> http::Response<Body> {
    let Ok(response) = router.oneshot(request.map(Body::new)).await;
    response
}

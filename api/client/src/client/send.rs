//! Sends one request: node selection, retries and the deadline.
//!
//! ```text
//! address ─refused─▶ next address, immediately; after a full round: backoff
//!         ─lost, 502, 503, 504─▶ backoff, next address      (the idempotency key makes the retry safe)
//!         ─any other response─▶ done
//! ```

use std::{fmt::Display, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use rand::RngExt;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url, header};
use scp_model::{RequestId, backoff::Backoff};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use super::{Client, ClientError, Door, Result};
use crate::v1::{self, Consistency, Problem};

/// A node that does not accept the connection within this time is skipped.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that accepted the request and is silent for this long (stalled, cut off) is skipped.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempt timeout for slow calls. It exceeds a node's time limit for any request.
pub(super) const SLOW_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(40);
/// Ping interval. Without pings, new requests would keep using a connection that died when the client's
/// address changed.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const BACKOFF: Backoff = Backoff::from_millis(50, 2_000);
/// Size of the largest possible response: a page of 1000 VMs with all their keys.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub(super) fn builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(PING_INTERVAL)
        .http2_keep_alive_timeout(SLOW_ATTEMPT_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .user_agent(concat!("scp-client/", env!("CARGO_PKG_VERSION")))
}

/// Formats an error with its chain of causes, which hold the useful details.
pub(super) fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

/// One call, before it is sent.
#[derive(Clone)]
pub(crate) struct Call {
    pub method: Method,
    /// The segments of the path, not yet percent-encoded.
    pub path: Vec<String>,
    pub query: Vec<(String, String)>,
    pub body: Option<Bytes>,
    /// Timeout of one attempt; longer than usual for calls that are slow on the server.
    pub attempt_timeout: Duration,
}

impl Call {
    /// A call outside the route table, or to a route that several kinds of objects share.
    pub(super) fn new(method: Method, path: &[&str]) -> Self {
        let path = path.iter().copied().map(str::to_owned).collect();
        Self { method, path, query: Vec::new(), body: None, attempt_timeout: ATTEMPT_TIMEOUT }
    }

    /// A call to a declared route. The `arguments` replace the parameters in its path, in order.
    pub(crate) fn to(method: Method, template: &str, arguments: &[&dyn Display]) -> Self {
        let mut call = Self::new(method, &[]);
        let mut arguments = arguments.iter();
        for segment in template.split('/').skip(1) {
            if segment.starts_with('{') {
                let argument = arguments.next().expect("a row names each parameter of its path");
                call.path.push(argument.to_string());
            } else {
                call.path.push(segment.to_owned());
            }
        }
        call
    }

    /// Selects the project in which a name is looked up.
    pub(crate) fn within(self, project: Option<&str>) -> Self {
        self.query(&v1::OneQuery { project: project.map(Into::into), consistency: None })
    }

    pub(super) fn pairs(self, query: Vec<(String, String)>) -> Self {
        Self { query, ..self }
    }

    pub(crate) fn query(mut self, query: &impl Serialize) -> Self {
        self.query = pairs(query);
        self
    }

    pub(crate) fn body(mut self, body: &impl Serialize) -> Self {
        self.body = Some(serde_json::to_vec(body).expect("requests are plain data").into());
        self
    }
}

/// The fields of a flat struct as query parameters.
pub(super) fn pairs(query: &impl Serialize) -> Vec<(String, String)> {
    let serde_json::Value::Object(fields) = serde_json::to_value(query).expect("queries are plain data")
    else {
        return Vec::new();
    };

    let text = |value| match value {
        serde_json::Value::String(text) => text,
        other => other.to_string(),
    };
    fields
        .into_iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(name, value)| (name, text(value)))
        .collect()
}

/// The pauses between attempts. Half of each is random, so that clients do not all retry at once.
#[derive(Default)]
pub(super) struct Pauses(Option<Duration>);

impl Pauses {
    pub(super) fn next(&mut self) -> Duration {
        let pause = BACKOFF.after(self.0);
        self.0 = Some(pause);
        pause.mul_f64(rand::rng().random_range(0.5..1.0))
    }
}

/// Why one attempt got no response.
#[derive(Clone)]
pub(super) enum Attempt {
    /// The request never reached the node.
    Refused(String),
    /// The request may have reached the node.
    Lost(String),
}

/// The result of one attempt.
pub(super) type Attempted = std::result::Result<(StatusCode, Bytes), Attempt>;

/// Length of the excerpt that is shown of an unintelligible response.
const EXCERPT_CHARACTERS: usize = 120;

/// Parses a response's JSON. The error says what is wrong with it, and how it begins.
pub(super) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    serde_json::from_slice(body).map_err(|error| {
        let text = String::from_utf8_lossy(body);
        let begins: String = text.chars().take(EXCERPT_CHARACTERS).collect();
        ClientError::BadAnswer { why: format!("{error}; it begins with {begins:?}") }
    })
}

impl Client {
    /// Sends the call and parses its response as JSON.
    pub(crate) async fn json<T: DeserializeOwned>(&self, call: Call) -> Result<T> {
        let body = self.bytes(call).await?;
        parse_json(&body)
    }

    /// Sends the call and returns the raw response.
    pub(crate) async fn bytes(&self, call: Call) -> Result<Bytes> {
        // A client inside a node calls the routes directly, without retries.
        if let Some(routes) = &self.routes {
            let mut url = self.url("", &call.path)?;
            url.query_pairs_mut().extend_pairs(&call.query);
            let target = format!("{}?{}", url.path(), url.query().unwrap_or_default());
            let response = routes.call(call.method, target, call.body.unwrap_or_default()).await;
            return response.map_err(|problem| ClientError::Problem(Box::new(problem)));
        }

        // All attempts of a change carry the same idempotency key, so the city applies it at most once.
        let key = if call.method == Method::GET {
            None
        } else {
            Some(self.request.unwrap_or_else(|| RequestId(Uuid::now_v7())))
        };
        let deadline = Instant::now() + self.deadline;
        let mut backoff = Pauses::default();
        let mut failures = Failures::default();
        let mut no_quorum_since: Option<Instant> = None;

        for round in 0usize.. {
            let address = self.address(round);
            let attempt_timeout = call.attempt_timeout.max(self.attempt_timeout_min);
            let attempt_deadline = deadline.min(Instant::now() + attempt_timeout);
            let mut url = self.url(&address, &call.path)?;
            if !call.query.is_empty() {
                url.query_pairs_mut().extend_pairs(&call.query);
            }

            let attempt = match timeout_at(attempt_deadline, self.attempt(&call, url, round, key)).await {
                Ok(attempt) => attempt,
                Err(_) => Err(Attempt::Lost(format!("{address}: no answer in time"))),
            };

            let should_pause = match attempt {
                Ok((status, body)) if status.is_success() => {
                    self.prefer(round);
                    return Ok(body);
                }
                Ok((status, body)) => {
                    let reported = problem(status, &body);
                    let lacks_quorum = reported.code == "no_quorum";
                    failures.problem = Some(reported);

                    // The wait for a quorum has its own deadline, from the first such response.
                    if lacks_quorum {
                        let since = *no_quorum_since.get_or_insert_with(Instant::now);
                        if since.elapsed() >= self.quorum_deadline {
                            break;
                        }
                    }
                    if !worth_repeating(status) {
                        break;
                    }
                    true
                }
                Err(Attempt::Refused(why)) => {
                    failures.refused.push(why);
                    // Pause only after the last address of a cycle.
                    (round + 1).is_multiple_of(self.address_count())
                }
                Err(Attempt::Lost(why)) => {
                    failures.lost = Some(why);
                    true
                }
            };

            let wait = if should_pause { backoff.next() } else { Duration::ZERO };
            if Instant::now() + wait >= deadline {
                break;
            }
            sleep(wait).await;
        }

        Err(failures.into_error(key))
    }

    /// Makes one attempt. The first attempt of a change is batched if other changes are in flight.
    async fn attempt(&self, call: &Call, url: Url, round: usize, key: Option<RequestId>) -> Attempted {
        // The permit is held until the response has arrived, so it counts the unbatched changes in flight.
        let unbatched_permit = key.and_then(|_| self.batcher.alone());
        if round == 0
            && unbatched_permit.is_none()
            && let Some(key) = key
            && let Some(change) = self.change(call, &url, key)
        {
            return self.in_company(change).await;
        }

        self.send_unbatched(call, url, key).await
    }

    pub(super) fn request_for(&self, call: &Call, url: Url, key: Option<RequestId>) -> RequestBuilder {
        let mut request = self.request(call.method.clone(), url);
        if let Some(key) = key {
            request = request.header(v1::IDEMPOTENCY_KEY, key.to_string());
        }
        if let Some(body) = &call.body {
            request = request.header(header::CONTENT_TYPE, "application/json").body(body.clone());
        }

        request
    }

    async fn send_unbatched(&self, call: &Call, url: Url, key: Option<RequestId>) -> Attempted {
        let address = url.authority().to_owned();
        let mut response = self.transmit(self.request_for(call, url, key), &address).await?;
        let status = response.status();
        self.note_age(&response);

        let mut body = Vec::new();
        loop {
            match response.chunk().await {
                Ok(None) => return Ok((status, body.into())),
                Ok(Some(chunk)) if body.len() + chunk.len() <= RESPONSE_BYTES_MAX => {
                    body.extend_from_slice(&chunk)
                }
                Ok(Some(_)) => return Err(Attempt::Lost(format!("{address}: the answer is too large"))),
                Err(error) => return Err(Attempt::Lost(format!("{address}: {}", describe(&error)))),
            }
        }
    }

    /// Records how stale the node's state was when it served the response.
    fn note_age(&self, response: &Response) {
        let age = response.headers().get(v1::AGE_MS).and_then(|age| age.to_str().ok()?.parse().ok());
        if let Some(age_ms) = age {
            self.shared.age_ms.store(age_ms, Ordering::Relaxed);
        }
    }

    pub(super) async fn transmit(
        &self,
        request: RequestBuilder,
        address: &str,
    ) -> std::result::Result<Response, Attempt> {
        request.send().await.map_err(|error| {
            let why = format!("{address}: {}", describe(&error));
            if error.is_connect() || error.is_builder() { Attempt::Refused(why) } else { Attempt::Lost(why) }
        })
    }

    /// Makes one attempt at one node without reading the body, for streams. Errors are classified as usual.
    pub(super) async fn stream(&self, request: RequestBuilder, address: &str) -> Result<Response> {
        let response = match self.transmit(request, address).await {
            Ok(response) => response,
            Err(Attempt::Refused(why)) => return Err(ClientError::Unreachable { tried: vec![why] }),
            Err(Attempt::Lost(why)) => return Err(ClientError::Lost { why, request: self.request }),
        };

        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }

        let body = response.bytes().await.unwrap_or_default();
        Err(ClientError::Problem(Box::new(problem(status, &body))))
    }

    pub(super) fn request(&self, method: Method, url: Url) -> RequestBuilder {
        let mut request = self.shared.http.request(method, url);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        if let Some(city) = &self.city {
            request = request.header(v1::CITY, &**city);
        }
        if self.wants_verdicts {
            request = request.header(v1::VERDICTS, "true");
        }

        match self.consistency {
            Consistency::Linearizable => request,
            Consistency::Stale => request.header(v1::CONSISTENCY, "stale"),
        }
    }

    pub(super) fn url(&self, address: &str, path: &[String]) -> Result<Url> {
        let base = match self.shared.door {
            Door::Https { .. } => format!("https://{address}/"),
            Door::Unix { .. } => "http://localhost/".to_owned(),
        };
        let bad = |why: String| ClientError::Config { why: format!("{address:?} is not an address: {why}") };

        // The URL standard drops such segments, which would change the request.
        if let Some(part) = path.iter().find(|part| matches!(part.as_str(), "" | "." | "..")) {
            return Err(ClientError::Config { why: format!("{part:?} is neither an id nor a name") });
        }

        let mut url = Url::parse(&base).map_err(|error| bad(error.to_string()))?;
        url.path_segments_mut().map_err(|()| bad("it has no path".into()))?.clear().extend(path);
        Ok(url)
    }

    pub(super) fn address_count(&self) -> usize {
        match &self.shared.door {
            Door::Https { addresses, .. } => addresses.len(),
            Door::Unix { .. } => 1,
        }
    }

    /// Returns the address for attempt number `round`. Attempts cycle through the addresses, starting with the preferred one.
    pub(super) fn address(&self, round: usize) -> String {
        match &self.shared.door {
            Door::Https { addresses, .. } => {
                let first = self.shared.preferred.load(Ordering::Relaxed);
                addresses[first.wrapping_add(round) % addresses.len()].clone()
            }
            Door::Unix { path } => path.display().to_string(),
        }
    }

    /// Makes the address that responded to attempt number `round` the first one that later calls try.
    pub(super) fn prefer(&self, round: usize) {
        if round > 0 {
            self.shared.preferred.fetch_add(round % self.address_count(), Ordering::Relaxed);
        }
    }
}

/// The failed attempts of one call: the last problem, the last lost request, and every refused connection.
#[derive(Default)]
struct Failures {
    problem: Option<Problem>,
    lost: Option<String>,
    refused: Vec<String>,
}

impl Failures {
    /// The most informative error: the server's problem, or else the fact that a request was sent.
    fn into_error(mut self, request: Option<RequestId>) -> ClientError {
        match (self.problem, self.lost) {
            (Some(problem), _) => ClientError::Problem(Box::new(problem)),
            (None, Some(why)) => ClientError::Lost { why, request },
            (None, None) => {
                self.refused.sort();
                self.refused.dedup();
                ClientError::Unreachable { tried: self.refused }
            }
        }
    }
}

/// Whether a request that failed with this status may succeed on another node, or on the same node later.
pub(super) fn worth_repeating(status: StatusCode) -> bool {
    matches!(status, StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
}

/// The problem in a response, or a synthesised one if it carries none.
pub(super) fn problem(status: StatusCode, body: &[u8]) -> Problem {
    serde_json::from_slice(body).unwrap_or_else(|_| Problem {
        type_uri: "/errors/http".into(),
        title: status.canonical_reason().unwrap_or("unknown status").into(),
        status: status.as_u16(),
        detail: format!("the node answered {status} without saying why").into(),
        code: "http".into(),
        reason: None,
        remedy: None,
        request_id: String::new(),
        invalid: Vec::new(),
        messages: Vec::new(),
        retry_after_s: None,
    })
}

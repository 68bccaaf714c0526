//! Federation: queries between cities that have a treaty.
//!
//! ```text
//! user ─▶ home node: authenticate, find treaty ──link──▶ other city's node: is the treaty in force here too?
//!                                                        does it allow the query? ─▶ the same routes as for local users
//! ```
//! A visitor has at most the rights of their roles in their home city, has read-only access, and sees only the projects that
//! the treaty names.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use axum::{
    body::to_bytes,
    extract::{FromRequestParts, MatchedPath, Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, Method, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use scp_backend::{CityQuestion, Consistency, internal};
use scp_client::{
    problem::{Code, shown},
    v1::{self, Problem},
};
use scp_model::{
    Country, ImageId, Kind, Name, ProjectId, ResourceId, ResourceKey, Timestamp,
    command::{Abroad, Access},
    compliance::residency::DataClass,
    tenancy::CityRole,
    treaty::{Question, Treaty},
};
use scp_state::State as CityState;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{attempts, authorize::Identity, call::Call};
use crate::{
    coded,
    shared::{Door, Server},
};

/// Header that identifies the caller in requests between two cities.
const ASKER: HeaderName = HeaderName::from_static("x-scp-asker");
/// Request headers that are forwarded to another city, because they mean the same there.
const PASSED_ON: [HeaderName; 4] = [
    header::ACCEPT,
    HeaderName::from_static(v1::CONSISTENCY),
    HeaderName::from_static(v1::REQUEST_ID),
    HeaderName::from_static(coded::MESSAGES_HEADER),
];
/// Maximum number of this city's server addresses sent to a partner city. Sending many lets the partner reach
/// this city as long as one address is still valid.
const ADDRESSES_MAX: usize = 32;
const MINUTE: Duration = Duration::from_secs(60);

/// Request extension that holds the treaty under which the other city's link was accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FromCity(pub ResourceId);

/// A person of another city, as that city describes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Asker {
    user: String,
    roles: BTreeSet<CityRole>,
}

/// A query from another city, before it is checked against the treaty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Visit {
    treaty: ResourceId,
    question: Question,
    asker: Asker,
}

/// A caller whom a treaty allows to send queries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Visitor {
    pub city: Name,
    pub country: Country,
    pub user: String,
    pub roles: BTreeSet<CityRole>,
    /// The projects that the treaty lets the visitor see.
    pub projects: BTreeSet<ProjectId>,
    /// The most sensitive data class that the treaty allows.
    pub data: DataClass,
}

/// Maps a route to the kind of query that treaties permit. Returns `None` for routes that are closed to other
/// cities, including contents, consoles and secrets.
pub fn question_of(route: &str) -> Option<Question> {
    let path: Vec<&str> = route.strip_prefix("/v1/")?.split('/').collect();
    Some(match path[..] {
        ["status"] | ["flavors"] | ["flavors", _] => Question::Status,
        ["nodes"] | ["nodes", _] => Question::Nodes,
        ["images"] | ["images", _] | ["images", _, "pieces", _] => Question::Images,
        ["catalog"] | ["catalog", _, "signed" | "package"] => Question::Apps,
        ["departments" | "projects" | "vms" | "volumes" | "databases" | "networks"]
        | ["departments" | "projects" | "vms" | "volumes" | "databases" | "networks", _] => {
            Question::Projects
        }
        _ => return None,
    })
}

/// Middleware that forwards requests addressed to another city, and restricts requests from other cities to
/// the permitted queries.
pub async fn doorkeeper(State(server): State<Server>, mut request: Request, next: Next) -> Response {
    if server.door == Door::City {
        note_visitor(&server, request.extensions().get().copied(), request.headers()).await;
        let route = request.extensions().get::<MatchedPath>().map(|route| route.as_str().to_owned());
        let is_health_check = route.as_deref() == Some("/healthz");
        let question =
            if request.method() == Method::GET { route.as_deref().and_then(question_of) } else { None };
        match question {
            Some(question) => drop(request.extensions_mut().insert(question)),
            None if is_health_check => {}
            None => {
                let why = "no treaty lets other cities ask for this";
                return Problem::new(Code::NoTreaty, why).into_response();
            }
        }

        let mut answer = next.run(request).await;
        if let Some(addresses) = addresses(&server).await {
            answer.headers_mut().insert(v1::ADDRESSES, addresses);
        }
        return answer;
    }

    match request.headers().get(v1::CITY).cloned() {
        None => next.run(request).await,
        Some(city) => match pass_on(&server, &city, request).await {
            Ok(Passed::Answered(response)) => response,
            Ok(Passed::IsOurs(request)) => next.run(request).await,
            Err(problem) => problem.into_response(),
        },
    }
}

async fn note_visitor(server: &Server, from: Option<FromCity>, headers: &HeaderMap) -> Option<()> {
    let asker: Asker = serde_json::from_slice(headers.get(ASKER)?.as_bytes()).ok()?;
    let key = ResourceKey { kind: Kind::Treaty, id: from?.0 };
    let state = server.shared.cluster.read(Consistency::Stale).await.ok()?.state;
    let city = state.resources.get(&key).map_or("a former partner", |resource| resource.name.as_str());
    attempts::note_visitor(format!("{} of {city}", asker.user));
    Some(())
}

/// This city's addresses, for the other city to remember.
async fn addresses(server: &Server) -> Option<HeaderValue> {
    let state = server.shared.cluster.read(Consistency::Stale).await.ok()?.state;
    let nodes = state.nodes.values().take(ADDRESSES_MAX);
    let addresses: Vec<String> = nodes.map(|node| node.profile.mesh_address.to_string()).collect();
    HeaderValue::from_str(&addresses.join(",")).ok()
}

enum Passed {
    Answered(Response),
    /// The request is for this city.
    IsOurs(Request),
}

async fn pass_on(server: &Server, city: &HeaderValue, request: Request) -> Result<Passed, Problem> {
    let (mut parts, body) = request.into_parts();
    let call = Call::from_request_parts(&mut parts, server).await?;
    let text = String::from_utf8_lossy(city.as_bytes());
    let own = call.state.city.as_ref().map(|city| city.name.as_str());
    if own == Some(text.trim()) {
        return Ok(Passed::IsOurs(Request::from_parts(parts, body)));
    }
    if parts.method != Method::GET {
        return Err(Problem::new(Code::NoTreaty, "another city can be asked, and not changed from here")
            .remedy("Log in there with an account of that city: scpctl login --node ADDRESS --ca FILE"));
    }

    let name = Name::new(text.trim()).map_err(|_| no_treaty(&text))?;
    let treaty = treaty_in_force(&call, &name).await?;

    // Use only path and query: in HTTP/2 the URI also has a scheme and a host.
    let path = parts.uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
    call.asks_abroad(name, path.clone()).await?;

    let headers = asked_by(&call, &parts.headers)?;
    let question = CityQuestion { treaty, path, headers };
    let answer = call.cluster().ask_city(question).await?;
    let mut answer =
        if answer.status().is_success() { answer } else { refusal(answer).await.into_response() };
    answer.headers_mut().insert(v1::CITY, city.clone());
    Ok(Passed::Answered(answer))
}

/// The other city's own explanation of why it refused the query.
pub async fn refusal(answer: Response) -> Problem {
    const BYTES_MAX: usize = 64 << 10;
    let silent = || Problem::new(Code::CityUnreachable, "the other city refuses, and does not say why");
    let Ok(body) = to_bytes(answer.into_body(), BYTES_MAX).await else { return silent() };
    coded::report_codes_in(&body);
    serde_json::from_slice(&body).unwrap_or_else(|_| silent())
}

/// Returns the treaty with a city, if it is in force now. The request's own snapshot of the state may be
/// older.
pub async fn treaty_in_force(call: &Call, city: &Name) -> Result<ResourceId, Problem> {
    let state = call.cluster().read(Consistency::Linearizable).await?.state;
    let (resource, treaty) = state.treaty_with(city).ok_or_else(|| no_treaty(city.as_str()))?;
    if !scp_mutant::on("suspended-city-asks") {
        in_force(city, treaty, call.cluster().now())?;
    }
    Ok(resource.id)
}

/// Builds the headers of a query to another city: the caller's identity, and those of the `given` headers
/// that are forwarded.
pub fn asked_by(call: &Call, given: &HeaderMap) -> Result<HeaderMap, Problem> {
    let passed_on =
        PASSED_ON.into_iter().filter_map(|name| given.get(&name).cloned().map(|value| (name, value)));
    let mut headers: HeaderMap = passed_on.collect();
    let asker = serde_json::to_vec(&asker(call)).expect("names and roles are plain data");
    let asker = HeaderValue::from_bytes(&asker);
    headers.insert(ASKER, asker.map_err(|_| internal("a user's name is no header"))?);
    Ok(headers)
}

fn no_treaty(city: &str) -> Problem {
    Problem::new(Code::NoTreaty, format!("there is no treaty with a city {}", shown(city)))
        .remedy("List them: scpctl federate list")
}

fn in_force(name: &Name, treaty: &Treaty, now: Timestamp) -> Result<(), Problem> {
    let (why, remedy) = if treaty.is_suspended {
        ("is suspended", format!("An administrator ends that: scpctl federate resume {name}"))
    } else if now >= treaty.until {
        ("has ended", format!("Make a new one: scpctl federate invite {name} --controller TEXT --until DAY"))
    } else {
        return Ok(());
    };

    Err(Problem::new(Code::NoTreaty, format!("the treaty with {name} {why}")).remedy(remedy))
}

fn asker(call: &Call) -> Asker {
    let roles = match &call.identity {
        Identity::Local(_) => [CityRole::Admin].into(),
        // An API token that is limited to a project or a project role gives the caller no roles in another
        // city, because its limits refer to this city's projects.
        Identity::User { token: Some(token), .. } if token.is_for_projects() => BTreeSet::new(),
        Identity::User { city_roles, .. } => city_roles.clone(),
        Identity::Visitor(_) => BTreeSet::new(),
    };
    Asker { user: call.who(), roles }
}

/// The projects whose data class the treaty covers, and whose policy allows the other city's country.
fn visible_projects(state: &CityState, treaty: &Treaty, now: Timestamp) -> BTreeSet<ProjectId> {
    let mut projects = BTreeSet::new();
    for &project in state.tenancy.projects.keys() {
        let is_covered =
            state.class_of_project(project) <= treaty.data || scp_mutant::on("any-project-shown");
        if is_covered && state.forbids_project(project, treaty.country, now).is_none() {
            projects.insert(project);
        }
    }
    projects
}

impl Visit {
    /// The read consistency for queries from other cities. The caller cannot request a stale read, because a
    /// server that is cut off from its city does not know whether the treaty is still in force.
    pub(crate) fn consistency() -> Consistency {
        if scp_mutant::on("old-treaty-believed") { Consistency::Stale } else { Consistency::Linearizable }
    }

    pub(crate) fn new(parts: &Parts) -> Result<Self, Problem> {
        let unreadable = || Problem::new(Code::MalformedRequest, "the other city does not say who asks");
        let FromCity(treaty) = *parts.extensions.get::<FromCity>().ok_or_else(unreadable)?;
        let question = *parts.extensions.get::<Question>().ok_or_else(unreadable)?;
        let asker = parts.headers.get(ASKER).ok_or_else(unreadable)?;
        let asker = serde_json::from_slice(asker.as_bytes()).map_err(|_| unreadable())?;
        Ok(Self { treaty, question, asker })
    }

    /// Determines what the current treaty allows the caller to do in this city.
    pub(crate) fn judge(&self, state: &CityState, now: Timestamp) -> Result<Visitor, Problem> {
        let own = state.city.as_ref().map(|city| city.name.to_string()).unwrap_or_default();
        let refused = |why: String| Problem::new(Code::NoTreaty, why);

        let key = ResourceKey { kind: Kind::Treaty, id: self.treaty };
        let known = state.resources.get(&key).zip(state.spec_of::<Treaty>(self.treaty));
        let (resource, treaty) = known.ok_or_else(|| refused(format!("{own} has left the treaty")))?;
        if !treaty.is_in_force(now) && !scp_mutant::on("suspended-city-answers") {
            return Err(refused(format!("{own} has suspended the treaty, or its time is over"))
                .remedy("Ask the administrators there."));
        }

        if !treaty.questions.contains(&self.question) && !scp_mutant::on("any-question-answered") {
            let named = self.question.word();
            return Err(refused(format!("the treaty with {own} does not let you ask about its {named}"))
                .remedy("Another treaty can: scpctl federate invite CITY --controller TEXT --until DAY"));
        }

        // Grant access to projects only for queries about projects, so that a query about images or servers
        // reveals no project's private data.
        let projects = if self.question == Question::Projects {
            visible_projects(state, treaty, now)
        } else {
            BTreeSet::new()
        };

        let Asker { user, roles } = self.asker.clone();
        Ok(Visitor {
            city: resource.name.clone(),
            country: treaty.country,
            user,
            roles,
            projects,
            data: treaty.data,
        })
    }

    /// How many queries a minute the treaty allows; `None` if the treaty no longer exists.
    pub(crate) fn limit(&self, state: &CityState) -> Option<u32> {
        state.spec_of::<Treaty>(self.treaty).map(|treaty| treaty.questions_a_minute)
    }
}

impl Call {
    /// Records a query to another city in the audit log, before it is sent.
    pub async fn asks_abroad(&self, city: Name, question: String) -> Result<(), Problem> {
        self.question(Access::QuestionAbroad, Abroad { city, user: None, question }).await
    }

    /// Records a query from another city in the audit log, before it is answered. All chunk requests for one
    /// image count as one query.
    pub(crate) async fn is_questioned(&self, parts: &Parts) -> Result<(), Problem> {
        let Identity::Visitor(visitor) = &self.identity else { return Ok(()) };
        if parts.uri.path().contains("/pieces/") {
            return Ok(());
        }
        let city = visitor.city.clone();
        let user = Some(visitor.user.clone());
        self.question(Access::Question, Abroad { city, user, question: parts.uri.to_string() }).await
    }

    /// Checks that the caller may copy an image. This always passes for callers in this city. For another
    /// city, both the treaty and the data policy of the image's project must allow it.
    pub fn may_copy(&self, image: ImageId) -> Result<(), Problem> {
        let Identity::Visitor(visitor) = &self.identity else { return Ok(()) };
        let class = self.state.class_of_image(image);
        if class > visitor.data && !scp_mutant::on("any-class-copied") {
            let why = format!(
                "the treaty is about data that is at most {}, and the image is {class}",
                visitor.data
            );
            return Err(Problem::new(Code::NoTreaty, why));
        }

        self.may_know(image)
    }

    /// Checks that the owner's policy lets the caller see an image's name and labels.
    pub fn may_know(&self, image: ImageId) -> Result<(), Problem> {
        let Identity::Visitor(visitor) = &self.identity else { return Ok(()) };
        match self.state.forbids_copy(image, visitor.country, self.cluster().now()) {
            None => Ok(()),
            Some(_) if scp_mutant::on("policy-ends-at-border") => Ok(()),
            Some(forbidden) => {
                let why = format!("the image may not be in {}: {forbidden}", visitor.country);
                Err(Problem::new(Code::NoTreaty, why).reason("policy of the image's project"))
            }
        }
    }
}

/// Counts the queries of each city.
#[derive(Debug, Default)]
pub(crate) struct Visits(Mutex<BTreeMap<ResourceId, (Instant, u32)>>);

impl Visits {
    /// Counts one query against a limit of `limit` per minute.
    pub(crate) fn count(&self, visit: &Visit, limit: u32) -> Result<(), Problem> {
        let now = Instant::now();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (since, count) = all.entry(visit.treaty).or_insert((now, 0));
        if now.duration_since(*since) >= MINUTE {
            *since = now;
            *count = 0;
        }

        if *count >= limit {
            return Err(Problem::new(
                Code::TooManyQuestions,
                format!("the treaty allows {limit} questions a minute to each server"),
            )
            .remedy("Try again in a minute."));
        }

        *count += 1;
        Ok(())
    }
}

//! Tests every route with every role of this city and of another city. The table is `permissions.txt`.

use axum::{
    body::{Body, to_bytes},
    http::{Method, Request, StatusCode},
};
use scp_api_core::cities::FromCity;
use scp_client::v1;
use scp_model::{Actor, Command, Report, database::Engine, fact::ReportBatch, treaty::Question};
use sha2::{Digest, Sha256};
use tower::ServiceExt;

use crate::{
    ask::Ask,
    cities::{OTHER_CITY, TREATY, change_treaty, partners},
    city::FakeCity,
};

const USERS: [&str; 8] =
    ["admin", "operator", "auditor", "manager", "member", "reader", "stranger", "nobody"];

pub struct Row {
    line: String,
    /// Whether each caller is permitted, in this order: each of [`USERS`], an anonymous caller, and the first
    /// four of those users calling from another city.
    may: Vec<bool>,
    question: Option<Question>,
    pub stays: bool,
    pub method: Method,
    pub target: String,
    pub body: String,
    told: Option<String>,
}

pub fn table() -> Vec<Row> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/api/permissions.txt");
    let text = std::fs::read_to_string(path).expect("the table is there");
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(Row::parse).collect()
}

impl Row {
    fn parse(line: &str) -> Self {
        let (who, request) = line.split_once(" | ").expect("who, and what");
        let (cells, question) = who.trim().rsplit_once(' ').expect("cells, and a treaty's word");

        let (request, told) =
            request.split_once(" => ").map_or((request, None), |(it, told)| (it, Some(told)));
        let mut words = request.trim_start_matches('+').splitn(3, ' ');
        Self {
            line: request.to_owned(),
            may: cells.chars().filter(|cell| *cell != ' ').map(|cell| cell == 'x').collect(),
            question: Question::from_word(question),
            stays: request.starts_with('+'),
            method: words.next().and_then(|word| word.parse().ok()).expect("a method"),
            target: words
                .next()
                .expect("a path")
                .replace("CHUNK", &data_encoding::HEXLOWER.encode(&Sha256::digest("some disk"))),
            body: words.next().unwrap_or_default().to_owned(),
            told: told.map(str::to_owned),
        }
    }

    pub fn is_of(&self, method: &str, route: &str) -> bool {
        let path = self.target.split('?').next().unwrap_or_default();
        self.method.as_str().eq_ignore_ascii_case(method)
            && path.split('/').count() == route.split('/').count()
            && path.split('/').zip(route.split('/')).all(|(ours, its)| ours == its || its.starts_with('{'))
    }

    /// Gives the city what the row needs, and no route creates.
    pub fn prepare(&self, city: &FakeCity) {
        if self.stays && self.target == "/v1/iscsi-exports" {
            crate::disks::allow_exports(city);
        }
    }

    pub fn by<'a>(&self, city: &'a FakeCity, user: Option<&str>) -> Ask<'a> {
        let ask = match user {
            Some(user) => city.by(user, self.method.clone(), &self.target),
            None => city.ask(self.method.clone(), &self.target),
        };
        ask.header("content-length", &self.body.len().to_string()).body("application/json", self.body.clone())
    }

    /// Sends the request, and describes the mismatch if the response contradicts the expected permission.
    async fn wrong(&self, who: &str, may: bool, ask: Ask<'_>) -> Option<String> {
        let (parts, body) = ask.raw().await.into_parts();
        let is_endless = parts.headers.get("content-type").is_some_and(|it| it == "text/event-stream");
        let bytes =
            to_bytes(if is_endless { Body::empty() } else { body }, usize::MAX).await.expect("a body");
        let (status, text) = (parts.status, String::from_utf8_lossy(&bytes));
        let is_served = self.told.as_ref().map_or(status.is_success(), |told| text.contains(told));

        // An object that the caller may not see is reported as unknown, even if the body names it.
        let is_unknown = ["project", "user"].iter().any(|it| text.contains(&format!(r#""field":"{it}""#)));
        let is_refused = [401, 403, 404].contains(&status.as_u16()) || is_unknown;
        let is_right = if may { is_served } else { !is_served && (is_refused || status.is_success()) };
        (!is_right).then(|| format!("{} by {who}: {status} {text:.300}", self.line))
    }

    async fn wrong_at_home(&self, city: &FakeCity) -> Vec<String> {
        let (before, mut wrong) = (city.cluster.snapshot(), Vec::new());
        let audited = city.cluster.audit.lock().expect("no panic").len();
        for (user, may) in USERS.into_iter().map(Some).chain([None]).zip(&self.may) {
            wrong.extend(self.wrong(user.unwrap_or("anybody"), *may, self.by(city, user)).await);
            let after = std::mem::replace(&mut *city.cluster.state.lock().expect("no panic"), before.clone());

            // A denied request may add an audit entry, but must change nothing else.
            let entries = city.cluster.audit.lock().expect("no panic").split_off(audited);
            let is_denial = matches!(entries.last(), Some(it) if matches!(it.proposal.command, Command::RecordAttempt(_)));
            assert!(
                *may || after.index <= before.index + u64::from(is_denial),
                "{} by {user:?} was proposed",
                self.line
            );
        }

        wrong
    }

    async fn wrong_from_abroad(&self, abroad: &FakeCity, city: &FakeCity) -> Vec<String> {
        let mut wrong = Vec::new();
        let ask = |user| self.by(abroad, Some(user)).header(v1::CITY, OTHER_CITY);
        for (user, may) in USERS.into_iter().zip(&self.may[USERS.len() + 1..]) {
            wrong.extend(self.wrong(&format!("{user} abroad"), *may, ask(user)).await);
        }

        if let Some(question) = self.question {
            change_treaty(city, |treaty| treaty.questions.retain(|named| *named != question));
            ask("admin").send().await.problem("no_treaty");
            change_treaty(city, |treaty| treaty.questions = Question::ALL.into());
        }

        wrong
    }
}

/// A partner city, and the city in which the table's rows are played.
pub async fn cities() -> (FakeCity, FakeCity) {
    let (abroad, city) = partners().await;
    city.image("debian").await;
    city.place(&city.vm("web").await);
    city.add_node("second");

    let (node, reports) = (city.cluster.node, vec![Report::Engines([(Engine::Mysql, "10".into())].into())]);
    city.cluster
        .apply_as(Actor::Node(node), Command::Report(ReportBatch { node, reports }))
        .result
        .expect("it is told");
    (abroad, city)
}

#[tokio::test]
async fn every_route_serves_the_roles_of_the_table_and_no_other() {
    let (abroad, city) = cities().await;
    let mut wrong = Vec::new();
    for row in table() {
        row.prepare(&city);
        wrong.extend(row.wrong_at_home(&city).await);
        wrong.extend(row.wrong_from_abroad(&abroad, &city).await);
        if row.stays {
            wrong.extend(row.wrong("root", true, row.by(&city, None).local()).await);
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn no_change_is_taken_from_a_city_that_passes_one_on() {
    let (_, city) = partners().await;
    let (door, before) = (city.api.router_for_cities(), city.cluster.snapshot().index);
    for row in table().into_iter().filter(|row| row.method != Method::GET) {
        let request = Request::builder().method(row.method).uri(row.target).extension(FromCity(TREATY));
        let request = request.header("x-scp-asker", r#"{"user":"ana","roles":["Admin"]}"#);
        let Ok(answer) = door.clone().oneshot(request.body(Body::from(row.body)).expect("a request")).await;
        assert_eq!(answer.status(), StatusCode::FORBIDDEN, "{}", row.line);
    }

    // The only new log entries are the records of these refusals.
    let audit = city.cluster.audit.lock().expect("no panic").clone();
    let refusals = audit
        .iter()
        .filter(|it| it.index > before && matches!(it.proposal.command, Command::RecordAttempt(_)));
    assert_eq!(city.cluster.snapshot().index, before + refusals.count() as u64);
}

#[tokio::test]
async fn every_route_has_a_row() {
    let document = FakeCity::new().await.get("nobody", "/v1/openapi.json").await.ok();
    let table = table();
    for (route, methods) in document["paths"].as_object().expect("routes") {
        for method in methods.as_object().expect("methods").keys() {
            assert!(
                table.iter().any(|row| row.is_of(method, route)),
                "permissions.txt lacks {method} {route}"
            );
        }
    }
}

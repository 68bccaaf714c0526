//! The requests that users of two cities send to their own city's servers.

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Method, Request, header},
};
use scp_client::v1;
use scp_model::treaty::Question;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tower::ServiceExt;
use uuid::Uuid;

use crate::entropy::SplitMix;

/// Each city has this project, whose rules change, and in it a public and a private image.
pub(super) const PROJECT: &str = "health";
pub(super) const PUBLIC_IMAGE: &str = "atlas";
pub(super) const PRIVATE_IMAGE: &str = "scans";

/// The kinds of request that simulated treaties permit. The simulated cities publish no applications.
pub(super) const QUESTIONS: [Question; 4] =
    [Question::Status, Question::Nodes, Question::Images, Question::Projects];

const CLASSES: [&str; 4] = ["public", "internal", "personal", "special"];
/// Size of a test image, which needs several datagrams.
const IMAGE_BYTES: usize = 5_000;

/// The data that a successful response transfers from the other city.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    Answer(Question),
    /// Bytes of the public image.
    Image,
    /// Data that no treaty can permit.
    Closed,
}

/// A request to a server of one's own city.
#[derive(Debug, Clone)]
pub(super) struct OwnRequest {
    pub method: Method,
    pub path: String,
    body: String,
    /// The city to which the request is forwarded.
    city: Option<&'static str>,
    /// The idempotency key, which retries share.
    key: Uuid,
    /// The data transferred between the cities; `None` for a local request.
    pub flow: Option<Flow>,
}

#[derive(Debug, Clone)]
pub(super) struct Reply {
    pub is_ok: bool,
    pub text: String,
}

impl Reply {
    pub fn field(&self, name: &str) -> Value {
        serde_json::from_str::<Value>(&self.text).unwrap_or_default()[name].clone()
    }

    /// Whether the reply contains a resource with this name.
    pub fn names(&self, name: &str) -> bool {
        self.text.contains(&format!("\"name\":\"{name}\""))
    }
}

fn contents(city: &str, image: &str) -> String {
    format!("{image} of {city}. ").chars().cycle().take(IMAGE_BYTES).collect()
}

/// The digest of an image, which is also that of its only chunk.
pub(super) fn digest(city: &str, image: &str) -> String {
    scp_model::Digest(Sha256::digest(contents(city, image)).into()).to_string()
}

impl OwnRequest {
    fn new(method: Method, path: impl Into<String>, body: impl ToString) -> Self {
        Self {
            method,
            path: path.into(),
            body: body.to_string(),
            city: None,
            key: Uuid::new_v4(),
            flow: None,
        }
    }

    pub fn create_project(name: &str) -> Self {
        let body = json!({ "name": name, "department": "works", "quota": { "images": 1000 } });
        Self::new(Method::POST, "/v1/projects", body)
    }

    pub fn upload(city: &str, image: &str) -> Self {
        let visibility = if image == PUBLIC_IMAGE { "public" } else { "private" };
        let path =
            format!("/v1/images/{}?name={image}&project={PROJECT}&visibility={visibility}", Uuid::new_v4());
        Self::new(Method::PUT, path, contents(city, image))
    }

    pub fn offer(city: &str, questions: &[Question], data: &str) -> Self {
        let questions: Vec<_> = questions.iter().map(|question| question.word()).collect();
        let body = json!({
            "with": city, "controller": "Town hall", "questions": questions, "data": data, "until": "2099-12-31",
        });
        Self::new(Method::POST, "/v1/treaties/offer", body)
    }

    pub fn accept(document: &Value) -> Self {
        Self::new(Method::POST, "/v1/treaties", json!({ "document": document, "controller": "Town hall" }))
    }

    pub fn suspend(city: &str) -> Self {
        Self::new(Method::PATCH, format!("/v1/treaties/{city}"), json!({ "suspended": true }))
    }

    pub fn resume(city: &str) -> Self {
        Self { body: json!({ "suspended": false }).to_string(), ..Self::suspend(city) }
    }

    /// Builds a request that gives the project the data classes up to index `most` of [`CLASSES`].
    fn rules(most: usize, policy: &[&str]) -> Self {
        let body = json!({ "classes": CLASSES[..=most], "policy": policy });
        Self::new(Method::PUT, format!("/v1/projects/{PROJECT}/data-rules"), body)
    }

    pub fn drop_policy() -> Self {
        Self::rules(CLASSES.len() - 1, &[])
    }

    pub fn ask(city: &'static str, path: &str, flow: Flow) -> Self {
        Self { city: Some(city), flow: Some(flow), ..Self::new(Method::GET, path, "") }
    }

    pub fn pull(city: &str, image: &str) -> Self {
        let id = Uuid::new_v4();
        let path = format!("/v1/images/{id}?name=copy-{}&project={PROJECT}&from={city}:{image}", id.simple());
        let flow = if image == PUBLIC_IMAGE { Flow::Image } else { Flow::Closed };
        Self { flow: Some(flow), ..Self::new(Method::PUT, path, "") }
    }

    pub fn is_pull(&self) -> bool {
        self.method == Method::PUT && self.flow.is_some()
    }

    pub fn draw_offer(rng: &mut SplitMix, city: &str) -> Self {
        let surely = *rng.pick(&QUESTIONS);
        let named: Vec<_> = QUESTIONS.into_iter().filter(|it| *it == surely || rng.chance(600)).collect();
        Self::offer(city, &named, rng.pick::<&str>(&CLASSES))
    }

    /// Draws an administrator's change concerning the other city or its country. `signed`: treaties that both have signed.
    pub fn draw_change(rng: &mut SplitMix, city: &str, country: &str, signed: &[Value]) -> Self {
        let policies =
            ["public:home", "internal:home,eea", "public:home,eea,adequacy", "personal:home", "public:PT,GB"];
        match rng.below(20) {
            0..2 => Self::suspend(city),
            2..6 => Self::resume(city),
            6 => Self::new(Method::DELETE, format!("/v1/treaties/{city}"), ""),
            7..11 => Self::accept(rng.pick(signed)),
            11..15 => Self::rules(rng.below(CLASSES.len() as u64) as usize, &[*rng.pick(&policies)]),
            15..18 => {
                let body = json!({ "kind": "image", "name": PUBLIC_IMAGE, "class": rng.pick(&CLASSES) });
                Self::new(Method::PUT, format!("/v1/projects/{PROJECT}/data-class"), body)
            }
            _ => {
                let basis = *rng.pick(&[None, Some("none"), Some("adequacy:2025-12-31")]);
                Self::new(Method::PUT, format!("/v1/legal-bases/{country}"), json!({ "basis": basis }))
            }
        }
    }

    pub fn draw_question(rng: &mut SplitMix, city: &'static str) -> Self {
        let piece = |image| format!("images/{image}/pieces/{}", digest(city, image));
        let (path, flow) = match rng.below(16) {
            0..2 => ("status".to_owned(), Flow::Answer(Question::Status)),
            2..4 => ("nodes".to_owned(), Flow::Answer(Question::Nodes)),
            4..6 => ("images".to_owned(), Flow::Answer(Question::Images)),
            6..9 => ("projects".to_owned(), Flow::Answer(Question::Projects)),
            9..13 => (piece(PUBLIC_IMAGE), Flow::Image),
            13 => (piece(PRIVATE_IMAGE), Flow::Closed),
            14 => ((*rng.pick(&["users", "events", "treaties", "where"])).to_owned(), Flow::Closed),
            _ => return Self::pull(city, if rng.chance(750) { PUBLIC_IMAGE } else { PRIVATE_IMAGE }),
        };

        let consistency = rng.pick(&["linearizable", "stale"]);
        Self::ask(city, &format!("/v1/{path}?consistency={consistency}"), flow)
    }

    pub async fn send(self, api: Router) -> Reply {
        let mut request = Request::builder()
            .method(self.method)
            .uri(self.path)
            .header("idempotency-key", self.key.to_string())
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONTENT_LENGTH, self.body.len());
        if let Some(city) = self.city {
            request = request.header(v1::CITY, city);
        }

        let Ok(response) =
            api.oneshot(request.body(Body::from(self.body)).expect("orders are well-formed")).await;
        let is_ok = response.status().is_success();
        match to_bytes(response.into_body(), usize::MAX).await {
            Ok(bytes) => Reply { is_ok, text: String::from_utf8_lossy(&bytes).into_owned() },
            Err(error) => Reply { is_ok: false, text: error.to_string() },
        }
    }
}

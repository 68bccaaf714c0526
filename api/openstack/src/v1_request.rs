//! Runs routes of `/v1` in this process, as the caller. Afterwards the caller's state includes the change.

use axum::{
    body::{Bytes, to_bytes},
    http::Method,
    response::Response,
};
use scp_api_core::call::Call;
use scp_backend::internal;
use scp_client::{
    problem::Code,
    v1::{self, BODY_BYTES_MAX},
};
use scp_model::{Command, Subject, resource::annotation::AnnotationChange};
use scp_server::routes::annotation::may_annotate;
use scp_state::NameScope;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{Fault, Os, Result, input, names};

/// Maximum attempts for a change that conflicts with concurrent changes to the same object. Each conflict
/// means that another change has succeeded, and Terraform sends ten at a time.
const ATTEMPTS_MAX: usize = 32;
/// Maximum size of a response, which describes one object or is the end of a log.
const RESPONSE_BYTES_MAX: usize = 4 * BODY_BYTES_MAX;

/// A request to `/v1`. Its path holds ids and platform names only, never a client's text.
pub(super) struct V1 {
    method: Method,
    path: String,
    body: Bytes,
    annotations: Option<AnnotationChange>,
    tag: Option<u64>,
}

impl V1 {
    fn new(method: Method, path: impl Into<String>, body: Bytes) -> Self {
        Self { method, path: path.into(), body, annotations: None, tag: None }
    }

    fn json(method: Method, path: impl Into<String>, body: &impl Serialize) -> Self {
        Self::new(method, path, serde_json::to_vec(body).expect("a request's body is plain data").into())
    }

    pub(super) fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path, Bytes::new())
    }

    pub(super) fn delete(path: impl Into<String>) -> Self {
        Self::new(Method::DELETE, path, Bytes::new())
    }

    pub(super) fn post(path: impl Into<String>, body: &impl Serialize) -> Self {
        Self::json(Method::POST, path, body)
    }

    pub(super) fn put(path: impl Into<String>, body: &impl Serialize) -> Self {
        Self::json(Method::PUT, path, body)
    }

    pub(super) fn patch(path: impl Into<String>, body: &impl Serialize) -> Self {
        Self::json(Method::PATCH, path, body)
    }

    /// Adds annotations, which are committed with the route's first command, for that command's subject.
    pub(super) fn annotations(self, annotations: AnnotationChange) -> Self {
        Self { annotations: Some(annotations), ..self }
    }

    /// Makes the request conditional: it fails unless the object still has this [entity tag](scp_state::State::tag).
    pub(super) fn if_match(self, tag: Option<u64>) -> Self {
        Self { tag, ..self }
    }
}

#[derive(Deserialize)]
struct Created {
    id: Uuid,
}

impl Os {
    fn step_with(&self, annotations: Option<AnnotationChange>) -> Result<Call> {
        if let Some(annotations) = &annotations {
            input::check_annotations(annotations)?;
        }
        let mut call = self.step();
        call.annotations = annotations.map(Box::new);
        Ok(call)
    }

    /// The route's successful response, with its body unread.
    pub(super) async fn send(&mut self, request: V1) -> Result<Response> {
        let V1 { method, path, body, annotations, tag } = request;
        let call = self.step_with(annotations)?.if_match(tag);
        let response =
            self.persist(|| call.clone().send(&self.v1, method.clone(), &path, body.clone())).await?;
        let index =
            response.headers().get(v1::APPLIED_INDEX).and_then(|value| value.to_str().ok()?.parse().ok());
        self.catch_up(index.unwrap_or_default()).await?;
        Ok(response)
    }

    /// Runs a route and discards its response.
    pub(super) async fn run(&mut self, request: V1) -> Result<()> {
        self.send(request).await.map(drop)
    }

    /// Runs a route and parses its response.
    pub(super) async fn fetch<T: DeserializeOwned>(&mut self, request: V1) -> Result<T> {
        let body = self.send(request).await?.into_body();
        let bytes = to_bytes(body, RESPONSE_BYTES_MAX).await.map_err(|error| internal(&error.to_string()))?;
        Ok(serde_json::from_slice(&bytes).map_err(|error| internal(&error.to_string()))?)
    }

    /// Runs a change that is computed from the state. After a concurrent change, it is computed and run again.
    pub(super) async fn change(&mut self, request: impl Fn(&Self) -> Result<V1>) -> Result<()> {
        let mut attempt = 1;
        loop {
            let request = request(self)?;
            match self.run(request).await {
                Err(fault) if is_race(&fault) && attempt < ATTEMPTS_MAX => attempt += 1,
                result => return result,
            }
            self.refresh().await?;
        }
    }

    /// Creates an object with any display name, and returns its id. `request` gets a name that is free in `scope`.
    pub(super) async fn create(
        &mut self,
        scope: NameScope,
        display_name: &str,
        request: impl Fn(&Self, String) -> Result<V1>,
    ) -> Result<Uuid> {
        let mut attempt = 1;
        loop {
            let name = names::free(&self.state, scope, display_name);
            let mut request = request(self, name.into())?;
            request.annotations.get_or_insert_default().display_name = Some(display_name.to_owned());

            match self.fetch::<Created>(request).await {
                Err(fault) if (is_race(&fault) || fault.is(Code::NameTaken)) && attempt < ATTEMPTS_MAX => {
                    attempt += 1;
                }
                result => return result.map(|created| created.id),
            }

            self.refresh().await?;
        }
    }

    /// Like [`Self::create`], for a command without a route. The handler has to check the permission first.
    pub(super) async fn commit_new(
        &mut self,
        scope: NameScope,
        mut annotations: AnnotationChange,
        command: impl Fn(&Self, scp_model::Name) -> Result<Command>,
    ) -> Result<()> {
        let display_name = annotations.display_name.get_or_insert_default().clone();
        let mut attempt = 1;
        loop {
            let command = command(self, names::free(&self.state, scope, &display_name))?;
            match self.commit(command, Some(annotations.clone())).await {
                Err(fault) if fault.is(Code::NameTaken) && attempt < ATTEMPTS_MAX => attempt += 1,
                result => return result,
            }
            self.refresh().await?;
        }
    }

    /// Like [`Self::change`], for a command without a route. The handler has to check the permission first.
    pub(super) async fn commit_change(
        &mut self,
        change: impl Fn(&Self) -> Result<(Command, AnnotationChange)>,
    ) -> Result<()> {
        let mut attempt = 1;
        loop {
            let (command, annotations) = change(self)?;
            match self.commit(command, Some(annotations)).await {
                Err(fault) if is_race(&fault) && attempt < ATTEMPTS_MAX => attempt += 1,
                result => return result,
            }
            self.refresh().await?;
        }
    }

    /// Changes only annotations. It checks the permission to change the subject.
    pub(super) async fn annotate(&mut self, subject: Subject, annotations: AnnotationChange) -> Result<()> {
        may_annotate(self, subject)?;
        let mut call = self.step_with(Some(annotations))?;
        call.commit_labels(subject).await?;
        self.catch_up(call.state.index).await
    }

    /// Commits a command for which `/v1` has no route. The handler has to check the permission first.
    pub(super) async fn commit(
        &mut self,
        command: Command,
        annotations: Option<AnnotationChange>,
    ) -> Result<()> {
        let call = self.step_with(annotations)?;
        let request = || {
            let mut call = call.clone();
            let command = command.clone();
            async move { call.commit(command).await.map(|()| call.state.index) }
        };
        let index = self.persist(request).await?;
        self.catch_up(index).await
    }
}

fn is_race(fault: &Fault) -> bool {
    fault.is(Code::Stale) || fault.is(Code::Changed)
}

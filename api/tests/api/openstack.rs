//! Test helpers for OpenStack's API.

use axum::http::Method;
use scp_model::ProjectId;
use serde_json::{Value, json};

use crate::{
    ask::{Ask, Reply},
    city::{DEFAULT, FakeCity, OTHER, PASSWORD},
};

pub const TOKENS: &str = "/identity/v3/auth/tokens";

pub fn hex(project: ProjectId) -> String {
    project.0.simple().to_string()
}

pub fn password(user: &str) -> Value {
    let user = json!({ "name": user, "domain": { "name": "Default" }, "password": PASSWORD });
    json!({ "methods": ["password"], "password": { "user": user } })
}

/// A client with a token of Keystone.
pub struct Client<'a> {
    pub city: &'a FakeCity,
    pub token: String,
}

impl FakeCity {
    /// Logs a fixture user in to Keystone: `stranger` in the project `other`, all others in `default`.
    pub async fn openstack(&self, user: &str) -> Client<'_> {
        let project = hex(if user == "stranger" { OTHER } else { DEFAULT });
        self.client(self.keystone(password(user), json!({ "project": { "id": project } })).await)
    }

    pub async fn keystone(&self, identity: Value, scope: Value) -> Reply {
        self.ask(Method::POST, TOKENS)
            .json(json!({ "auth": { "identity": identity, "scope": scope } }))
            .send()
            .await
    }

    #[track_caller]
    pub fn client(&self, login: Reply) -> Client<'_> {
        assert_eq!(login.status, 201, "{:?}", login.bytes);
        Client {
            city: self,
            token: login.headers["x-subject-token"].to_str().expect("it is text").to_owned(),
        }
    }
}

impl Client<'_> {
    pub fn ask(&self, method: Method, target: &str) -> Ask<'_> {
        self.city.ask(method, target).header("host", "cloud.test:8443").header("x-auth-token", &self.token)
    }

    pub async fn get(&self, target: &str) -> Reply {
        self.ask(Method::GET, target).send().await
    }

    pub async fn post(&self, target: &str, body: Value) -> Reply {
        self.ask(Method::POST, target).json(body).send().await
    }

    pub async fn put(&self, target: &str, body: Value) -> Reply {
        self.ask(Method::PUT, target).json(body).send().await
    }

    pub async fn patch(&self, target: &str, body: Value) -> Reply {
        self.ask(Method::PATCH, target).json(body).send().await
    }

    pub async fn delete(&self, target: &str) -> Reply {
        self.ask(Method::DELETE, target).send().await
    }
}

impl Reply {
    /// Asserts the status, and returns the JSON body if there is one.
    #[track_caller]
    pub fn expect(self, status: u16) -> Value {
        assert_eq!(self.status, status, "{:?}", self.bytes);
        if self.bytes.is_empty() { Value::Null } else { self.json() }
    }
}

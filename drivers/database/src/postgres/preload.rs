//! Finds libraries that sessions must load at their start, and cannot. PostgreSQL only warns about other invalid defaults.
//!
//! Each setting is tried in a session in the database `postgres`. A session in the clients' own database would count against
//! its connection limit, and would keep it from being renamed or dropped.

use std::{collections::BTreeMap, io};

use scp_model::verdict::DatabaseRefusal as Refusal;
use tokio::net::UnixStream;
use tokio_postgres::NoTls;

use super::{Postgres, settings::OWN_SESSIONS};
use crate::{admission::BoundLogin, engine::vitals::STATEMENT_TIMEOUT};

/// Classes of errors that no library causes: connection, authorization, lack of resources, and shutdown.
const UNRELATED_ERRORS: [&str; 4] = ["08", "28", "53", "57"];

/// The setting that applies to a user in a logical database.
pub(super) struct Preload {
    user: String,
    schema: String,
    /// Whether it is the user's default for all databases.
    is_of_user: bool,
    /// `NAME=VALUE`.
    setting: String,
    /// The statement that removes it.
    pub(super) reset: String,
}

impl Preload {
    pub(super) fn applies_to(&self, login: &BoundLogin) -> bool {
        self.user == login.user.as_str() && self.schema == login.schema.as_str()
    }

    pub(super) fn refusal(&self) -> Refusal {
        if self.is_of_user {
            Refusal::Disabled { user: self.user.clone() }
        } else {
            Refusal::Closed { schema: self.schema.clone() }
        }
    }
}

impl Postgres {
    /// The settings that end a session at its start, among those that are `wanted`.
    pub(super) async fn failing_preloads(
        &self,
        wanted: impl Fn(&Preload) -> bool + Send,
    ) -> io::Result<Vec<Preload>> {
        let mut tried = BTreeMap::new();
        let mut failing = Vec::new();
        for row in self.query(include_str!("preload.sql")).await? {
            let Ok([user, schema, is_of_user, setting, reset]) = <[String; 5]>::try_from(row) else {
                continue;
            };
            let preload = Preload { user, schema, is_of_user: is_of_user == "t", setting, reset };
            if !wanted(&preload) {
                continue;
            }

            let fails = match tried.get(&preload.setting).copied() {
                Some(fails) => fails,
                None => self.fails_at_start(&preload.setting).await?,
            };
            tried.insert(preload.setting.clone(), fails);
            if fails {
                failing.push(preload);
            }
        }

        Ok(failing)
    }

    async fn fails_at_start(&self, setting: &str) -> io::Result<bool> {
        // Escape every character, so that an owner's value cannot add an option.
        let escaped: String = setting.chars().flat_map(|character| ['\\', character]).collect();
        let config = self.own_login("postgres", &format!("{OWN_SESSIONS} -c {escaped}"));
        let socket = UnixStream::connect(self.socket()).await?;
        let opened =
            self.site.vitals().while_working(STATEMENT_TIMEOUT, config.connect_raw(socket, NoTls)).await;

        let Some(Err(error)) = opened else { return Ok(false) };
        Ok(error
            .code()
            .is_some_and(|state| !UNRELATED_ERRORS.iter().any(|class| state.code().starts_with(*class))))
    }
}

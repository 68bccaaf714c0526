//! Answers the router's [login requests](scp_model::site::staff) for staff-only sites. Only a person's first login needs a quorum.

mod directory;
mod names;
mod pass;
pub(crate) mod rule;
mod second_factor;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
};

use scp_api_core::{
    attempts::{self, StaffMember},
    shared::Server,
};
use scp_backend::Consistency;
use scp_model::{
    Name, Text, Timestamp,
    site::staff::{Login, LoginCode, Person, Refusal, Reply, Request},
};
use scp_state::State;

use self::pass::Claims;
use crate::{
    Code,
    providers::{Opened, ldap::Connection, oidc::Issuer, users::disabled},
    v1::Problem,
};

/// After this idle time, the directory must confirm a session again, because its user may have left.
const IDLE_MS_MAX: u64 = 5 * 60_000;

/// The people whom the directory has confirmed to this node, by subject, with the time of their last recheck.
#[derive(Default)]
struct Confirmed(BTreeMap<String, (Person, Timestamp)>);

impl Confirmed {
    /// Applies the directory's answer. If the directory is unavailable, only sessions that were recently used
    /// on this node continue.
    fn resolve(
        &mut self,
        subject: String,
        answer: Result<Person, Refusal>,
        now: Timestamp,
    ) -> Result<Person, Refusal> {
        self.0.retain(|_, (_, used_at)| now < used_at.plus_ms(IDLE_MS_MAX));

        let earlier = self.0.remove(&subject);
        let person = match (answer, earlier) {
            (Ok(person), _) | (Err(Refusal::Unavailable), Some((person, _))) => person,
            (Err(refusal), _) => return Err(refusal),
        };
        self.0.insert(subject, (person.clone(), now));
        Ok(person)
    }
}

pub struct StaffLogins {
    server: Server,
    confirmed: Mutex<Confirmed>,
}

fn is_disabled(state: &State, person: &Person) -> bool {
    state.disabled_accounts().any(|subject| subject == person.account())
}

impl StaffLogins {
    pub(crate) fn new(server: Server) -> Self {
        Self { server, confirmed: Mutex::default() }
    }

    pub async fn answer(&self, request: Request) -> Reply {
        self.execute(request).await.unwrap_or_else(Reply::Refused)
    }

    /// Checks that a directory could take a login now.
    pub async fn check_directory(&self, name: &Name) -> Result<(), Text> {
        let read = self.server.shared.cluster.read(Consistency::Stale).await;
        let state = read.map_err(|error| Text::of(&error))?.state;
        let provider =
            Opened::named(&self.server, &state, name.as_str()).map_err(|problem| problem.detail)?;
        match provider.settings.issuer() {
            Some(_) => Issuer::discover(&self.server, &provider).await.map(drop),
            None => Connection::open(&provider).await.map(drop),
        }
    }

    async fn execute(&self, request: Request) -> Result<Reply, Refusal> {
        let server = &self.server;
        let cluster = &*self.server.shared.cluster;
        let state = cluster.read(Consistency::Stale).await.map_err(|_| Refusal::Unavailable)?.state;
        let mut member = StaffMember::default();
        let (login, code, client) = match request {
            Request::Methods => return Ok(Reply::Methods(directory::methods(&state))),
            Request::StartOidc { provider, redirect_uri } => {
                return directory::start_oidc(server, &state, &provider, &redirect_uri)
                    .await
                    .map(Reply::Redirect);
            }
            Request::Sign { login, audience, lifetime_s } => {
                let end = lifetime_s
                    .map_or(login.expires_at, |seconds| cluster.now().plus_ms(u64::from(seconds) * 1000));
                let claims = Claims { signer: cluster.node(), expires_at: end.min(login.expires_at), login };
                return Ok(Reply::Pass(claims.sign(&audience, |message| cluster.sign(message))));
            }
            Request::Verify { pass, audience } => {
                let login = pass::verify(&pass, &audience, cluster.now(), |node| {
                    state.nodes.get(&node).map(|node| node.public_key.0)
                });
                return self.recheck(&state, login.ok_or(Refusal::Denied)?).await.map(Reply::Login);
            }
            Request::Password { user, password, code, client } => {
                let login = directory::password(server, &state, &user, &password, client, &mut member).await;
                (login, Some(code), client)
            }
            Request::FinishOidc { redirect_uri, query, pending, client } => {
                let login =
                    directory::finish_oidc(server, &state, &redirect_uri, &query, &pending, &mut member)
                        .await;
                (login, None, client)
            }
        };

        let login = match login {
            Ok(login) => self.admit(&state, login, code.as_ref(), client).await,
            Err(problem) => Err(problem),
        };
        let failure = match &login {
            Ok(login) if login.person.groups.is_empty() => {
                Some("the person is in no group of a staff-only site")
            }
            Ok(_) => None,
            Err(problem) => Some(problem.detail.as_str()),
        };
        attempts::staff_login(server, member, client, failure).await;

        login.map(Reply::Login).map_err(|problem| {
            if problem.code != Code::SecondFactorRequired.text() {
                directory::refusal(problem)
            } else if code.is_some() {
                Refusal::NoAuthenticator
            } else {
                Refusal::SingleFactorProvider
            }
        })
    }

    /// Applies the city's own records to a login that a directory has accepted. Only a login with a password has a `code`.
    async fn admit(
        &self,
        state: &State,
        mut login: Login,
        code: Option<&LoginCode>,
        client: IpAddr,
    ) -> Result<Login, Problem> {
        if is_disabled(state, &login.person) {
            return Err(disabled(&login.person.user));
        }
        login.person.user = names::assign(&self.server, state, &login.person, Some(client)).await?;

        // A person whom no site admits may have no user to check a code against.
        if second_factor::is_lacking(state, &login) && !login.person.groups.is_empty() {
            let code = code.ok_or_else(second_factor::missing)?;
            Box::pin(second_factor::check(&self.server, &login, code, client)).await?;
            login.has_code = true;
        }
        Ok(login)
    }

    async fn recheck(&self, state: &State, login: Login) -> Result<Login, Refusal> {
        if is_disabled(state, &login.person) || second_factor::is_lacking(state, &login) {
            return Err(Refusal::Denied);
        }

        let Login { person, expires_at, has_code } = login;
        let answer = directory::recheck(&self.server, state, &person).await;
        let now = self.server.shared.cluster.now();
        let confirmed = self.confirmed.lock().unwrap_or_else(PoisonError::into_inner).resolve(
            person.subject,
            answer,
            now,
        )?;

        // A session from below level 5 registers the name that it has. It needs no quorum for as long as that name is free.
        let mut person = Person { user: person.user, ..confirmed };
        match names::assign(&self.server, state, &person, None).await {
            Ok(name) => person.user = name,
            Err(_) if names::may_keep(state, &person) => {}
            Err(_) => return Err(Refusal::Unavailable),
        }
        Ok(Login { person, expires_at, has_code })
    }
}

#[cfg(test)]
mod tests {
    use super::{Confirmed, Person, Refusal, Timestamp};

    #[test]
    fn an_outage_continues_only_confirmed_sessions_that_are_in_use() {
        let mut confirmed = Confirmed::default();
        let outage = Err(Refusal::Unavailable);
        for (minute, answer, is_admitted) in [
            (0, outage, false),
            (1, Ok(()), true),
            (5, outage, true),
            (9, outage, true),
            (14, outage, false),
            (15, Ok(()), true),
            (16, Err(Refusal::Denied), false),
            (17, outage, false),
        ] {
            let answer = answer.map(|()| Person::default());
            let resolved = confirmed.resolve("ana".to_owned(), answer, Timestamp(minute * 60_000));
            assert_eq!(resolved.is_ok(), is_admitted, "minute {minute}");
        }
    }
}

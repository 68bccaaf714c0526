//! Answers the router's [login requests](scp_model::staff) for staff-only sites. None of them needs a quorum.

mod directory;
mod pass;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use scp_cluster::Consistency;
use scp_model::{
    Kind, Timestamp,
    staff::{Login, Person, Refusal, Reply, Request},
};
use scp_state::State;

use self::pass::Claims;
use crate::Server;

/// The directory's last answer for each login, by its expiry and subject; none: denied.
type Answers = BTreeMap<(Timestamp, String), Option<Person>>;

pub struct StaffLogins {
    server: Server,
    /// An outage of the directory neither ends a session nor revives one that this node has seen end.
    last_answers: Mutex<Answers>,
}

/// The groups that sites name.
fn groups(state: &State) -> BTreeSet<String> {
    let owners = state.resources_of(Kind::App).chain(state.resources_of(Kind::LoadBalancer));
    owners.filter_map(|it| it.spec.site()).flat_map(|site| site.access.groups.iter().cloned()).collect()
}

impl StaffLogins {
    pub(crate) fn new(server: Server) -> Self {
        Self { server, last_answers: Mutex::default() }
    }

    pub async fn answer(&self, request: Request) -> Reply {
        self.execute(request).await.unwrap_or_else(Reply::Refused)
    }

    async fn execute(&self, request: Request) -> Result<Reply, Refusal> {
        let (server, cluster) = (&self.server, &*self.server.shared.cluster);
        let state = cluster.read(Consistency::Stale).await.map_err(|_| Refusal::Unavailable)?.state;
        let login = match request {
            Request::Methods => return Ok(Reply::Methods(directory::methods(&state))),
            Request::StartOidc { provider, redirect_uri } => {
                return directory::start_oidc(server, &state, &provider, &redirect_uri)
                    .await
                    .map(Reply::Redirect);
            }
            Request::Sign { login, audience, lifetime_s } => {
                let end =
                    lifetime_s.map_or(login.expires_at, |it| cluster.now().plus_ms(u64::from(it) * 1000));
                let claims = Claims { signer: cluster.node(), expires_at: end.min(login.expires_at), login };
                return Ok(Reply::Pass(claims.sign(&audience, |message| cluster.sign(message))));
            }
            Request::Verify { pass, audience } => {
                let login = pass::verify(&pass, &audience, cluster.now(), |node| {
                    state.nodes.get(&node).map(|it| it.public_key.0)
                });
                return self.recheck(&state, login.ok_or(Refusal::Denied)?).await.map(Reply::Login);
            }
            Request::Password { user, password, client } => {
                directory::password(server, &state, &user, &password, client, &groups(&state)).await?
            }
            Request::FinishOidc { redirect_uri, query, pending, client } => {
                directory::finish_oidc(
                    server,
                    &state,
                    &redirect_uri,
                    &query,
                    &pending,
                    client,
                    &groups(&state),
                )
                .await?
            }
        };
        Ok(Reply::Login(login))
    }

    async fn recheck(&self, state: &State, login: Login) -> Result<Login, Refusal> {
        let Login { person, expires_at } = login;
        let key = (expires_at, person.subject.clone());
        let answer = directory::recheck(&self.server, state, &person, &groups(state)).await;
        let person = match answer {
            Err(Refusal::Unavailable | Refusal::Throttled) => {
                let last = self.last_answers().get(&key).cloned();
                last.unwrap_or(Some(person))
            }
            Ok(_) | Err(Refusal::Denied) => {
                let answer = answer.ok();
                let mut answers = self.last_answers();
                *answers = answers.split_off(&(self.server.shared.cluster.now(), String::new()));
                answers.insert(key, answer.clone());
                answer
            }
        };
        Ok(Login { person: person.ok_or(Refusal::Denied)?, expires_at })
    }

    fn last_answers(&self) -> MutexGuard<'_, Answers> {
        self.last_answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! The second factor of logins to staff-only sites, in a city that requires one.
//!
//! A password needs a code of the person's user. Most staff have no role and cannot open the console, so they set up their
//! authenticator on the login page. An OpenID provider has to enforce a second factor itself.

use std::net::IpAddr;

use scp_api_core::{shared::Server, totp};
use scp_model::{
    Actor, Command, Level, Proposal, RequestId,
    command::SetTotp,
    site::staff::{Login, LoginCode},
    tenancy::User,
};
use scp_state::State;
use uuid::Uuid;

use crate::{Code, providers, routes::access::freshest, v1::Problem};

/// Below level 5, staff have no users, and a router may be unable to ask for a code.
pub(super) fn is_required(state: &State) -> bool {
    state.settings.requires_second_factor && state.level >= Level::FIFTH
}

/// Whether the city requires a second factor that this login has not had.
pub(super) fn is_lacking(state: &State, login: &Login) -> bool {
    let provider = providers::find(state, login.person.directory());
    let is_enforced = provider.is_ok_and(|(_, provider)| provider.has_second_factor);
    is_required(state) && !login.has_code && !is_enforced
}

pub(super) fn missing() -> Problem {
    Problem::new(Code::SecondFactorRequired, "this city requires a second factor")
}

/// Checks and consumes the code of a person whose password was right, or sets up the person's authenticator with it.
pub(super) async fn check(
    server: &Server,
    login: &Login,
    given: &LoginCode,
    client: IpAddr,
) -> Result<(), Problem> {
    let state = freshest(server).await?.state;

    // An account has several users if its directory was added twice. None gets a new secret while another has one.
    let users = state.users_of_subject(login.person.account());
    let user = users.min_by_key(|user| user.totp.is_none()).ok_or_else(missing)?;
    if user.totp.is_none() {
        return enrol(server, user, given, client).await;
    }

    let cluster = &*server.shared.cluster;
    server.shared.codes.check(cluster, user, Some(given.code.as_str()), client).await.map(drop)
}

async fn enrol(server: &Server, user: &User, given: &LoginCode, client: IpAddr) -> Result<(), Problem> {
    let cluster = &*server.shared.cluster;
    let secret = totp::read_secret(&given.new_secret).map_err(|_| missing())?;
    let step = totp::step_of(&secret, &given.code, cluster.now()).ok_or_else(missing)?;

    let proposal = Proposal {
        request: RequestId(Uuid::now_v7()),
        actor: Actor::User(user.id, Some(client.to_canonical())),
        time: cluster.now(),
        command: Command::SetTotp(SetTotp { step, ..SetTotp::plain(user.id, Some(secret)) }),
    };
    Ok(cluster.propose(proposal).await?.result?)
}

//! Logins to staff-only sites through the city's [providers](crate::providers).
//!
//! The subject of a person from an OpenID provider contains a refresh token. Signed logins appear in URLs, so the token is
//! encrypted, with a key derived from the client secret.

use std::{collections::BTreeSet, net::IpAddr};

use data_encoding::BASE64URL_NOPAD;
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
};
use scp_api_core::{
    attempts::{StaffMember, typed_name},
    shared::Server,
    throttle::login_failed,
};
use scp_model::{
    Kind, Level, Name, Text,
    site::staff::{Login, Methods, Person, Redirect, Refusal},
};
use scp_state::State;

use crate::{
    Code,
    providers::{
        self, Account, Checked, Claimant, Opened,
        ldap::Connection,
        oidc::{self, Issuer},
    },
    texts,
    v1::Problem,
};

/// Lifetime of a login: a working day.
const LIFETIME_MS: u64 = 10 * 3_600_000;
/// Lifetime of a login that cannot be rechecked.
const UNCHECKED_LIFETIME_MS: u64 = 5 * 60_000;
/// Maximum size of a refresh token. It is Base64-encoded twice, and must leave room for the rest of a pass.
const REFRESH_TOKEN_BYTES_MAX: usize = 3500;
/// The same while a router of release 0.4 may get the pass, which it stores in one cookie.
const LEVEL_4_REFRESH_TOKEN_BYTES_MAX: usize = 1700;

fn cipher(client_secret: &str) -> LessSafeKey {
    let key = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, client_secret.as_bytes()),
        b"scp staff refresh token 1",
    );
    LessSafeKey::new(
        UnboundKey::new(&CHACHA20_POLY1305, key.as_ref()).expect("a SHA-256 has the length of a key"),
    )
}

fn encrypt(client_secret: &str, token: &str) -> Option<String> {
    let nonce = rand::random::<[u8; NONCE_LEN]>();
    let mut bytes = token.as_bytes().to_vec();
    cipher(client_secret)
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
        .ok()?;
    Some(BASE64URL_NOPAD.encode(&[nonce.as_slice(), bytes.as_slice()].concat()))
}

/// Decrypts a refresh token. Returns `None` if the client secret has changed.
fn decrypt(client_secret: &str, text: &str) -> Option<String> {
    let mut bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
    let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
    let token =
        cipher(client_secret).open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), rest).ok()?;
    String::from_utf8(token.to_vec()).ok()
}

pub(super) fn refusal(problem: Problem) -> Refusal {
    let has_code = |code: Code| problem.code == code.text();
    if has_code(Code::LoginFailed) || has_code(Code::NotFound) {
        Refusal::Denied
    } else if has_code(Code::TooManyLogins) {
        Refusal::Throttled
    } else if has_code(Code::TotpRequired) || has_code(Code::TotpRefused) {
        Refusal::WrongCode
    } else if problem.detail == texts::directory_password_must_change() {
        Refusal::PasswordMustChange
    } else if has_code(Code::Forbidden) {
        Refusal::Denied
    } else {
        Refusal::Unavailable
    }
}

/// A person's groups in a directory that staff-only sites name, spelled as in their rules.
fn named_by_sites(state: &State, directory: &Name, own: &BTreeSet<String>) -> BTreeSet<String> {
    let owners = state.resources_of(Kind::App).chain(state.resources_of(Kind::LoadBalancer));
    let mut named = BTreeSet::new();
    for site in owners.filter_map(|owner| owner.spec.site()) {
        let groups = state.rule_in_force(&site.access).directories.into_iter();
        let matching = groups
            .filter(|(group, names)| names.contains(directory) && own.contains(&providers::folded(group)));
        named.extend(matching.map(|(group, _)| group));
    }

    named
}

fn person_of(state: &State, provider: &Opened, account: Account, proof: &str) -> Person {
    Person {
        subject: format!("{} {proof} {}", provider.name, account.subject),
        groups: named_by_sites(state, &provider.name, &account.groups),
        user: account.login,
        full_name: account.person.full_name,
        email: account.person.email,
    }
}

/// Identifies the LDAP password with which a login was made.
fn password_time_ms(account: &Account) -> u64 {
    account.password_changed_at.map_or(0, |at| at.0)
}

async fn exchange<T>(
    server: &Server,
    provider: &Opened,
    work: impl Future<Output = Result<T, Text>>,
) -> Result<T, Problem> {
    let logged = async { work.await.map_err(|cause| provider.unavailable(&cause)) };
    providers::limited(server, logged).await
}

/// Asks the directory whether a logged-in person is still allowed. This bypasses the limit on concurrent logins, which a removed
/// user could exhaust to fake an outage and stay logged in. The router limits the number of these checks instead.
async fn rechecked<T>(
    provider: &Opened,
    work: impl Future<Output = Result<Option<T>, Text>>,
) -> Result<T, Refusal> {
    let logged = async { work.await.map_err(|cause| provider.unavailable(&cause)) };
    providers::timed(logged).await.map_err(refusal)?.ok_or(Refusal::Denied)
}

pub(super) fn methods(state: &State) -> Methods {
    Methods {
        has_password: !providers::ldap_names(state).is_empty(),
        providers: providers::oidc_names(state),
        offered_secret: super::second_factor::is_required(state).then(scp_api_core::totp::new_secret),
    }
}

/// Checks a password, and fills in `member` with what becomes known about the person.
pub(super) async fn password(
    server: &Server,
    state: &State,
    user: &str,
    password: &str,
    client: IpAddr,
    member: &mut StaffMember,
) -> Result<Login, Problem> {
    member.login = typed_name(user);
    let checked = providers::check_password(server, state, Claimant::Typed(user), password, client).await?;
    let Checked { provider, subject, login, account } = checked.ok_or_else(login_failed)?;
    *member = StaffMember { directory: Some(provider.name.clone()), subject, login };

    let expires_at = server.shared.cluster.now().plus_ms(LIFETIME_MS);
    let account = account?;
    let proof = password_time_ms(&account).to_string();
    Ok(Login { person: person_of(state, &provider, account, &proof), expires_at, has_code: false })
}

pub(super) async fn start_oidc(
    server: &Server,
    state: &State,
    provider: &str,
    redirect_uri: &str,
) -> Result<Redirect, Refusal> {
    let provider = Opened::named(server, state, provider).map_err(refusal)?;
    let pending = oidc::new_pending(&provider.name);
    let work = async {
        Issuer::discover(server, &provider).await?.login_url(
            redirect_uri,
            &pending,
            &["groups", "offline_access"],
        )
    };

    let url = exchange(server, &provider, work).await.map_err(refusal)?;
    Ok(Redirect { url, pending })
}

/// Checks that a refresh token can serve for all rechecks. Some providers accept it only once, or not from this client.
async fn check_reusable(state: &State, issuer: &Issuer, token: &str) -> Result<(), Text> {
    let bytes_max =
        if state.level >= Level::FIFTH { REFRESH_TOKEN_BYTES_MAX } else { LEVEL_4_REFRESH_TOKEN_BYTES_MAX };

    if token.is_empty() {
        return Err("the provider has issued no refresh token".into());
    }
    if token.len() > bytes_max {
        return Err(
            format!("the refresh token has {} bytes, and at most {bytes_max} fit", token.len()).into()
        );
    }

    issuer.refresh(token).await?.ok_or("the refresh token yields no ID token")?;
    issuer.refresh(token).await?.ok_or("the refresh token is valid only once")?;
    Ok(())
}

/// Finishes an OpenID login, and fills in `member` with what becomes known about the person.
pub(super) async fn finish_oidc(
    server: &Server,
    state: &State,
    redirect_uri: &str,
    query: &str,
    pending: &str,
    member: &mut StaffMember,
) -> Result<Login, Problem> {
    member.login = "(unknown)".to_owned();
    let code = oidc::code_of(query, pending).map_err(|why| Problem::new(Code::LoginFailed, why))?;
    let provider = Opened::named(server, state, oidc::provider_of(pending))?;
    member.directory = Some(provider.name.clone());

    let work = async {
        let issuer = Issuer::discover(server, &provider).await?;
        let (account, token) = issuer.redeem(redirect_uri, &code, pending).await?;
        let reusable = check_reusable(state, &issuer, &token).await.inspect_err(|cause| {
            tracing::warn!(directory = %provider.name, cause = cause.as_str(), "a staff login lasts only five minutes");
        });
        Ok::<_, Text>((account, reusable.ok().map(|()| token)))
    };
    let (account, token) = exchange(server, &provider, work).await?;
    member.subject.clone_from(&account.subject);
    member.login.clone_from(&account.login);

    let secret = &provider.settings.secret.0;
    let token = if secret.is_empty() { None } else { token.and_then(|token| encrypt(secret, &token)) };
    let lifetime_ms = if token.is_some() { LIFETIME_MS } else { UNCHECKED_LIFETIME_MS };
    let proof = token.as_deref().unwrap_or_default();
    let expires_at = server.shared.cluster.now().plus_ms(lifetime_ms);
    Ok(Login { person: person_of(state, &provider, account, proof), expires_at, has_code: false })
}

pub(super) async fn recheck(server: &Server, state: &State, person: &Person) -> Result<Person, Refusal> {
    let token = person.proof();
    let subject = person.account();
    let provider = Opened::named(server, state, person.directory()).map_err(refusal)?;
    let Some(issuer) = provider.settings.issuer() else {
        let now = server.shared.cluster.now();
        let work = async { Connection::open(&provider).await?.recheck(subject, now).await };
        let account = rechecked(&provider, work).await?;

        // The proof of an LDAP login is the time of its password, so a newer password ends the login.
        let current_ms = password_time_ms(&account);
        let of_login_ms = token.parse().unwrap_or(current_ms);
        if current_ms > of_login_ms {
            return Err(Refusal::Denied);
        }
        return Ok(person_of(state, &provider, account, &of_login_ms.to_string()));
    };

    if !subject.starts_with(issuer.trim_end_matches('/')) {
        return Err(Refusal::Denied);
    }
    if token.is_empty() {
        return Ok(person.clone());
    }

    let token = decrypt(&provider.settings.secret.0, token).ok_or(Refusal::Denied)?;
    let work = async { Issuer::discover(server, &provider).await?.refresh(&token).await };
    let own = rechecked(&provider, work).await?;
    Ok(Person { groups: named_by_sites(state, &provider.name, &own), ..person.clone() })
}

#[cfg(test)]
mod tests {
    use scp_model::{NodeId, Timestamp, site::staff::PASS_BYTES_MAX};

    use super::{Login, Person, REFRESH_TOKEN_BYTES_MAX, decrypt, encrypt};
    use crate::staff::pass::Claims;

    #[test]
    fn the_largest_refresh_token_fits_in_a_pass() {
        let token = encrypt("secret", &"t".repeat(REFRESH_TOKEN_BYTES_MAX)).expect("it is short");
        let person = Person {
            subject: format!("entra {token} {}", "s".repeat(120)),
            user: "u".repeat(60),
            full_name: "n".repeat(60),
            email: "e".repeat(60),
            groups: (0..5).map(|number| format!("{number:036}")).collect(),
        };

        let expires_at = Timestamp(1_900_000_000_000);
        let claims = Claims {
            signer: NodeId(u64::MAX),
            expires_at,
            login: Login { person, expires_at, has_code: false },
        };
        assert!(claims.sign("site", |_| [0; 64]).len() <= PASS_BYTES_MAX);
    }

    #[test]
    fn only_the_client_secret_opens_a_refresh_token() {
        let text = encrypt("secret", "a token").expect("it is short");
        assert_eq!(decrypt("secret", &text).as_deref(), Some("a token"));
        assert_eq!((decrypt("other", &text), decrypt("secret", &text[..8])), (None, None));
        assert_ne!(encrypt("secret", "a token"), Some(text));
    }
}

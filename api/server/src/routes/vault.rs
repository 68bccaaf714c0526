//! Routes for backups in partner cities: this city's vaults there, and theirs here.

mod export;

use axum::extract::Path;
use bytes::Bytes;
use futures::stream;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
};
use scp_backend::{
    ClusterError,
    requests::{AskPartnerVault, SLOW, UseHostedVault},
    vault::{Listing, STATE, VaultReply, VaultRequest},
};
use scp_model::{
    Command, Name, NodeId, Text,
    backup::{
        target::{ChangeTarget, TargetChange},
        vault::{ChangeVault, VaultChange, VaultSettings},
    },
    compliance::residency::DataClass,
};

use self::export::Export;
use crate::{
    Code,
    body::{Body, Params},
    texts,
    v1::{self, Problem},
    view::vaults as view,
};

const DAY_S: u64 = 24 * 3600;
const KEEP_S: u64 = 30 * DAY_S;
/// Maximum retention, the same as that of the audit log.
const KEEP_S_MAX: u64 = 400 * DAY_S;
/// If this city hosts both a vault and a backup target for a partner, the export uses the target, unless its
/// backups lag the vault's by more than this.
const TARGET_BEHIND_MS_MAX: u64 = 2 * DAY_S * 1000;

fn no_such_vault(text: &str) -> Problem {
    Problem::not_found("vault", text).remedy("List them: scpctl backup vault list")
}

/// Finds the partner in which this city has a vault. Fails unless the treaty still allows backups.
fn find_usable_vault(call: &Call, text: &str) -> Result<Name, Problem> {
    find_own_vault(call, text)?;
    let (city, _) = partner(call, text)?;
    Ok(city)
}

/// Finds the partner in which this city has a vault.
fn find_own_vault(call: &Call, text: &str) -> Result<Name, Problem> {
    match Name::new(text) {
        Ok(city) if call.state.residency.vaults.contains_key(&city) => Ok(city),
        _ => Err(no_such_vault(text)),
    }
}

/// Finds the partner whose vault this city hosts, and the node that stores the vault.
fn hosted(call: &Call, text: &str) -> Result<(Name, NodeId), Problem> {
    let city = Name::new(text).map_err(|_| no_such_vault(text))?;
    let vault = call.state.residency.hosted_vaults.get(&city).ok_or_else(|| no_such_vault(text))?;
    Ok((city, vault.node))
}

/// Returns the partner's name and the most sensitive data class that its treaty allows. Fails unless the
/// treaty allows backups.
pub(super) fn partner(call: &Call, text: &str) -> Result<(Name, DataClass), Problem> {
    let name = Name::new(text).map_err(|error| Problem::invalid_field("city", error.to_string()))?;
    let remedy = format!(
        "See the treaties: scpctl federate list. For a new one: scpctl federate invite {name} --controller TEXT --until DAY \
         --allow status,backups"
    );

    let treaty = call.state.vault_treaty(&name, call.cluster().now());
    let (_, treaty) = treaty.map_err(|why| Problem::new(Code::NoTreaty, why).remedy(remedy))?;
    Ok((name, treaty.data))
}

fn command(city: &Name, change: VaultChange) -> Command {
    Command::ChangeVault(Box::new(ChangeVault { city: city.clone(), change }))
}

/// The command that starts a run of the vault's target; `None` while the vault has no target.
fn run_target(call: &Call, city: &Name) -> Option<Command> {
    let (target, _) = call.state.target_in(city)?;
    Some(Command::ChangeTarget(Box::new(ChangeTarget { target: target.clone(), change: TargetChange::Run })))
}

fn shown(call: &Call, city: &Name) -> Result<v1::Vault, Problem> {
    let vault = call.made(call.state.residency.vaults.get(city))?;
    Ok(view::vault(&call.state, city, vault, call.cluster().now()))
}

pub(crate) async fn list_vaults(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let state = &call.state;
    let now = call.cluster().now();

    let own = state.residency.vaults.iter().map(|(city, vault)| view::vault(state, city, vault, now));
    let for_partners =
        state.residency.hosted_vaults.iter().map(|(city, vault)| view::hosted(state, city, vault, now));
    call.ok(&v1::VaultList { vaults: own.collect(), hosted: for_partners.collect() })
}

/// The settings that a change starts from: those of the vault, of a backup target in that city, or the defaults.
fn current_settings(call: &Call, city: &Name, covered: DataClass) -> VaultSettings {
    if let Some(vault) = call.state.residency.vaults.get(city) {
        return vault.settings.clone();
    }
    if let Some((_, target)) = call.state.target_in(city) {
        return VaultSettings::of_target(&target.settings);
    }

    let classes = DataClass::ALL.into_iter().filter(|class| *class <= covered).collect();
    VaultSettings { every_s: DAY_S, keep_s: KEEP_S, classes }
}

pub(crate) async fn set_vault(
    mut call: Call,
    Path(city): Path<String>,
    Body(body): Body<v1::VaultSet>,
) -> Answer {
    call.may(Action::TreatyManage, Scope::City)?;
    let (city, covered) = partner(&call, &city)?;
    let before = current_settings(&call, &city, covered);

    let class = |text: &String| match text.parse::<DataClass>() {
        Ok(class) if class > covered => {
            Err(Text::from(format!("the treaty with {city} covers no more than {covered} data")))
        }
        parsed => parsed.map_err(|error| Text::of(&error)),
    };

    let classes = match body.classes {
        Some(texts) => texts.iter().map(class).collect(),
        None => Ok(before.classes),
    };
    let settings = VaultSettings {
        every_s: body.every_s.unwrap_or(before.every_s),
        keep_s: body.keep_s.unwrap_or(before.keep_s),
        classes: classes.map_err(|why| Problem::invalid_field("classes", why))?,
    };

    if !call.state.keys.is_enabled() {
        return Err(Problem::new(
            Code::WrongState,
            "the city has no recovery code, which alone could open these backups",
        )
        .remedy(texts::create_one().colon(&"scpctl encryption enable")));
    }

    call.commit(command(&city, VaultChange::Set(settings))).await?;

    // A target that is on hold still takes the settings. The answer names the hold.
    let now = call.cluster().now();
    let is_held =
        call.state.target_in(&city).is_some_and(|(name, _)| call.state.run_hold(name, now).is_some());
    let mut step = call.step();
    if !is_held && let Some(run) = run_target(&call, &city) {
        step.commit(run).await?;
    }
    call.ok(&shown(&step, &city)?)
}

pub(crate) async fn remove_vault(mut call: Call, Path(city): Path<String>) -> Answer {
    call.may(Action::TreatyManage, Scope::City)?;
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let city = find_own_vault(&call, &city)?;
    call.commit(command(&city, VaultChange::Remove)).await?;
    call.no_content()
}

pub(crate) async fn run_vault(mut call: Call, Path(city): Path<String>) -> Answer {
    call.may(Action::CityResourceManage, Scope::City)?;
    let city = find_usable_vault(&call, &city)?;
    let run = run_target(&call, &city).unwrap_or_else(|| command(&city, VaultChange::BackUp));
    call.commit(run).await?;
    call.ok(&shown(&call, &city)?)
}

pub(crate) async fn restore_from_vault(
    mut call: Call,
    Path(city): Path<String>,
    Body(body): Body<v1::VaultMoment>,
) -> Answer {
    call.may(Action::TreatyManage, Scope::City)?;
    let city = find_usable_vault(&call, &city)?;
    call.commit(command(&city, VaultChange::Restore { to: body.to.map(|time| time.0) })).await?;
    call.ok(&shown(&call, &city)?)
}

fn listing(reply: VaultReply) -> Result<Listing, Problem> {
    match reply {
        VaultReply::Listing(listing) => Ok(listing),
        VaultReply::Has(_) | VaultReply::Stored | VaultReply::Piece(_) | VaultReply::Repository(_) => {
            Err(unexpected())
        }
    }
}

fn unexpected() -> Problem {
    Problem::new(Code::Internal, "the vault answered another request")
}

pub(crate) async fn list_vault_backups(
    call: Call,
    Path(city): Path<String>,
    Params(moment): Params<v1::VaultMoment>,
) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let (city, _) = partner(&call, &city)?;
    let request = VaultRequest::List { to: moment.to.map(|time| time.0) };
    let asked =
        call.cluster().call(call.cluster().node(), AskPartnerVault { partner: city.clone(), request }, SLOW);

    let late = |_| ClusterError::CityUnreachable { city: city.clone(), why: "no answer in time".into() };
    let reply = tokio::time::timeout(SLOW, asked).await.map_err(late)??;
    let reply = reply.map_err(|why| Problem::new(Code::CityUnreachable, why))?;
    let mut stored = listing(reply)?;
    view::merge(&mut stored, view::in_target(&call.state, &city, moment.to.map(|time| time.0)));
    call.ok(&view::contents(Some(&call.state), &stored))
}

pub(crate) async fn host_vault(
    mut call: Call,
    Path(city): Path<String>,
    Body(body): Body<v1::HostedVaultSet>,
) -> Answer {
    call.may(Action::TreatyManage, Scope::City)?;
    let (city, _) = partner(&call, &city)?;
    let before = call.state.residency.hosted_vaults.get(&city).copied();
    let present = before.map(|vault| vault.node).filter(|node| call.state.nodes.contains_key(node));
    let node = body.node.as_deref().map(|text| super::node::find(&call, text)).transpose()?;
    let change = VaultChange::Host {
        node: node.or(present).unwrap_or(call.cluster().node()),
        quota_bytes: body.quota_bytes,
        keep_s_max: body.max_keep_s.or(before.map(|vault| vault.keep_s_max)).unwrap_or(KEEP_S_MAX),
    };
    call.commit(command(&city, change)).await?;

    let vault = call.made(call.state.residency.hosted_vaults.get(&city))?;
    call.ok(&view::hosted(&call.state, &city, vault, call.cluster().now()))
}

async fn ask_host(call: &Call, city: &str, request: VaultRequest) -> Result<VaultReply, Problem> {
    let (city, node) = hosted(call, city)?;
    let reply = call.cluster().call(node, UseHostedVault { city, request }, SLOW).await?;
    Ok(reply.map_err(ClusterError::refused)?)
}

pub(crate) async fn list_hosted_backups(
    call: Call,
    Path(city): Path<String>,
    Params(moment): Params<v1::VaultMoment>,
) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let to = moment.to.map(|time| time.0);
    let mut stored = listing(ask_host(&call, &city, VaultRequest::List { to }).await?)?;
    if let Some(export) = Export::find(&call, &city, to).await? {
        let (name, _) = hosted(&call, &city)?;
        let keep_s = call.made(call.state.residency.hosted_vaults.get(&name))?.keep_s_max;
        view::merge(&mut stored, vec![view::stored(STATE, export.stored_at, keep_s * 1000, export.states())]);
    }

    call.ok(&view::contents(None, &stored))
}

pub(crate) async fn export_hosted_state(
    call: Call,
    Path(city): Path<String>,
    Params(moment): Params<v1::VaultMoment>,
) -> Answer {
    call.may(Action::TreatyManage, Scope::City)?;
    let to = moment.to.map(|time| time.0);
    let stored = listing(ask_host(&call, &city, VaultRequest::List { to }).await?)?;
    let state = stored.newest.iter().find(|stored| stored.record.object == STATE);
    if let Some(export) = Export::find(&call, &city, to).await?
        && state.is_none_or(|stored| stored.stored_at.since_ms(export.stored_at) <= TARGET_BEHIND_MS_MAX)
    {
        return Ok(call.bytes(export.length(), export.into_stream()));
    }

    let remedy = format!(
        "See what is stored, and choose an earlier one with --to: scpctl backup vault show {city} --hosted"
    );

    let missing = || Problem::new(Code::NotFound, format!("there is no such backup of the state of {city}"));
    let record = state.ok_or_else(missing)?.record;
    let mut pieces: Vec<Bytes> = Vec::new();
    for number in 0..record.pieces {
        let reply = ask_host(&call, &city, VaultRequest::Get(record.piece(number))).await;
        let VaultReply::Piece(piece) = reply.map_err(|problem| problem.remedy(remedy.clone()))? else {
            return Err(unexpected());
        };
        pieces.push(piece);
    }

    let length = pieces.iter().map(|piece| piece.len() as u64).sum();
    Ok(call.bytes(length, Box::pin(stream::iter(pieces.into_iter().map(Ok)))))
}

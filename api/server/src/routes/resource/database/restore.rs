//! Databases that start from the backups of another one.

use scp_model::{
    Kind, Name, NodeId, ResourceId, ResourceKey, Text, Timestamp,
    database::{Database, DatabaseStatus, Engine, Member, MemberPhase, Restore, upgrade::Period},
    resource::Resource,
};
use scp_state::State;

use super::Lookup;
use crate::{texts, v1};

/// Maximum lag between the real end of the WAL or binlog archive and the end recorded in the state: the log
/// is archived every minute, but the state is updated only every five. A restore time within this margin is
/// left for the new database's primary to check, since it also knows the archive's gaps.
const UNTIL_LAGS_MS: u64 = 7 * 60 * 1000;

/// Resolves which database, and which of its backups, to restore from.
pub(super) fn source<'a>(
    lookup: &Lookup<'a>,
    engine: Engine,
    text: &str,
    body: &v1::DatabaseCreate,
) -> Result<(&'a Database, Restore), Text> {
    let to = body.at.map(|at| at.0);
    let aside = body.aside.map(|at| at.0);
    let named =
        lookup.find(Kind::Database, text).or_else(|missing| replaced(lookup, text).ok_or(missing.why))?;
    let of = to.map_or(Ok(named), |to| serving_at(lookup.state, named, to))?;
    let source = lookup.state.spec_of::<Database>(of).ok_or("it is gone")?;

    let key = ResourceKey { kind: Kind::Database, id: of };
    let resource = lookup.state.resources.get(&key).ok_or("it is gone")?;
    let backup =
        lookup.state.storage.databases.get(&of).map(|status| status.backup.clone()).unwrap_or_default();
    if source.engine != engine {
        return Err(format!("{text} is {}", source.engine.product()).into());
    }

    let has_former_backup =
        source.former_versions.last().is_some_and(|former| former.until >= source.restored_at);
    if backup.full_at == Timestamp(0) && !has_former_backup {
        return Err(texts::has_no_backup_yet_one(&text).colon(&format!("scpctl db backup {text} --wait")));
    }

    if let Some(at) = aside {
        if to.is_some() {
            return Err("diverged transactions are restored as a whole, not to a point in time".into());
        }
        if !backup.aside.iter().any(|aside| aside.at == at) {
            return Err(
                format!("nothing of {text} was set aside then. See what was: scpctl db show {text}").into()
            );
        }
    }

    if let Some(to) = to {
        if to > backup.until.plus_ms(UNTIL_LAGS_MS) {
            let why = texts::point_in_time_past_end(&v1::Time(backup.until));
            return Err(why.colon(&format!("scpctl db restore {text}")));
        }
        if to < resource.created_at {
            // The targets may have that moment, from a database that this one has replaced.
            let why = texts::point_in_time_before_created(&resource.name, &v1::Time(resource.created_at));
            let list = format!("scpctl backup list {}", resource.name);
            return Err(why.then(&texts::see_restore_points().colon(&list)));
        }
        if to < source.restored_at {
            let why = texts::point_in_time_before_was(&text, &v1::Time(source.restored_at));
            return Err(why.colon(&"scpctl backup list"));
        }
    }

    let restore = Restore {
        of,
        secret: source.secret,
        to,
        aside,
        encryption: source.encryption,
        period: period_to_restore(source, to.or(aside), backup.full_at),
        at_least: Timestamp(0),
    };
    Ok((source, restore))
}

/// The database with this id that a restore in place has set aside. Its backups stay while the trash has it.
fn replaced(lookup: &Lookup<'_>, text: &str) -> Option<ResourceId> {
    let id: ResourceId = text.parse().ok()?;
    let entry = lookup.state.resources.get(&ResourceKey { kind: Kind::Database, id })?;
    let is_set_aside = entry.trashed.as_ref()?.set_aside.is_some();
    (is_set_aside && entry.project == lookup.project).then_some(id)
}

/// The database that had the place of `named` at the time `to`. Refused if it is gone, and its backups with it.
fn serving_at(state: &State, named: ResourceId, to: Timestamp) -> Result<ResourceId, Text> {
    let resource =
        state.resources.get(&ResourceKey { kind: Kind::Database, id: named }).ok_or("it is gone")?;
    let Some(tenure) = resource.past_tenures.iter().find(|tenure| to < tenure.until) else {
        return Ok(named);
    };
    if tenure.since <= to && state.spec_of::<Database>(tenure.holder).is_some() {
        return Ok(tenure.holder);
    }

    let why = texts::point_in_time_before_was(&resource.name, &v1::Time(tenure.until));
    Err(why.colon(&format!("scpctl backup list {}", resource.name)))
}

/// The period of the engine version whose backups contain the `requested` time, or else the latest restorable time.
fn period_to_restore(source: &Database, requested: Option<Timestamp>, full_backup_at: Timestamp) -> Period {
    let current = source.period();

    // Until an upgraded database has its first full backup, the latest restorable time is from before the upgrade.
    let has_full_backup = current.contains(full_backup_at) && full_backup_at != Timestamp(0);
    let latest =
        if has_full_backup { None } else { source.former_versions.last().map(|former| former.until) };
    let Some(time) = requested.or(latest) else { return current };

    let mut periods = source.periods().into_iter().map(|(_, period)| period);
    periods.find(|period| period.contains(time)).unwrap_or(current)
}

/// The time that a restore into the database `id` must reach. See [`Restore::at_least`].
pub(super) fn at_least(state: &State, id: ResourceId, from: &Restore, now: Timestamp) -> Timestamp {
    // A retry must have the same spec as the first request.
    if let Some(first) = state.spec_of::<Database>(id).and_then(|database| database.from.as_ref()) {
        return first.at_least;
    }

    let is_latest = from.to.or(from.aside).or(from.period.until).is_none();
    let is_up = |node| state.nodes.get(&node).is_some_and(|node| node.is_up());
    let will_archive = state.storage.databases.get(&from.of).is_some_and(|status| can_archive(status, is_up));
    if is_latest && will_archive { now } else { Timestamp(0) }
}

/// Whether a working member is the primary or can become it, and so can archive the latest commits. A primary also archives while
/// it accepts no writes, for example for lack of a replica.
fn can_archive(status: &DatabaseStatus, is_up: impl Fn(NodeId) -> bool) -> bool {
    let has_latest_commits = |node: NodeId, member: &Member| {
        status.primary.or(status.former) == Some(node)
            || member.is_confirmed
            || member.phase == MemberPhase::Following
    };

    let mut working =
        status.members.iter().filter(|(node, member)| is_up(**node) && member.phase != MemberPhase::Failing);
    !status.is_dormant && working.any(|(node, member)| has_latest_commits(*node, member))
}

/// Lists the logical databases, with the main one first, because clients use the first if none has the
/// resource's own name.
pub(super) fn inner_databases(state: &State, resource: &Resource, database: &Database) -> Vec<String> {
    let main = state.main_schema(resource.id);
    let mut names: Vec<&Name> = database.schemas.iter().collect();
    // If the original database was deleted, identify the main logical database as the one with the same name
    // as a user: it and the first user were both named after the original.
    names.sort_by_key(|name| (main != Some(*name), !database.users.contains_key(name)));

    let status = state.storage.databases.get(&resource.id);
    let created = status.into_iter().flat_map(|status| status.created_schemas());
    names.extend(created.filter(|name| !database.schemas.contains(*name)));
    names.into_iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use scp_model::Epoch;

    use super::*;

    #[test]
    fn a_restore_waits_for_the_archive_while_a_working_member_has_the_latest_commits() {
        let [first, second] = [1, 2].map(NodeId);
        let member = |phase, is_confirmed| Member {
            phase,
            is_confirmed,
            ..Member::new(Epoch::default(), Timestamp(0))
        };
        let status = |one, other| DatabaseStatus {
            members: [(first, one), (second, other)].into(),
            primary: Some(first),
            ..DatabaseStatus::default()
        };
        let serving = member(MemberPhase::Serving, false);
        let starting = member(MemberPhase::Starting, false);

        let without_replica = status(serving.clone(), starting.clone());
        assert!(can_archive(&without_replica, |node| node == first));
        assert!(!can_archive(&without_replica, |node| node == second));
        assert!(!can_archive(&DatabaseStatus { is_dormant: true, ..without_replica }, |_| true));

        let replicated = status(serving, member(MemberPhase::Starting, true));
        let in_failover = DatabaseStatus { primary: None, former: Some(first), ..replicated };
        assert!(can_archive(&in_failover, |node| node == second));
        assert!(!can_archive(&in_failover, |_| false));

        let hung = member(MemberPhase::Failing, false);
        assert!(can_archive(&status(hung.clone(), member(MemberPhase::Following, false)), |_| true));
        assert!(!can_archive(&status(hung, starting), |_| true));
    }
}

//! Validates database specs.

use std::collections::BTreeSet;

use scp_model::{
    Digest, Kind, Level, Rejection, ResourceId, ResourceKey, Resources,
    database::{Database, Encryption, MEMBERS_MAX, NAMES_MAX, Outside, RESOURCES_MIN},
    message, texts,
};

use super::{
    Draft,
    addresses::one_of_each_family,
    external::{external_with_room, free_address},
    invalid, quota_suffices,
};
use crate::{
    State,
    feasibility::{Room, shortage},
};

/// Maximum length of a password verifier, which has 133 characters in PostgreSQL and 41 in MySQL.
const VERIFIER_BYTES_MAX: usize = 512;

pub(super) fn database(state: &State, draft: &Draft<'_>, asked: Database) -> Result<Database, Rejection> {
    let before = draft.own::<Database>();
    if !(1..=MEMBERS_MAX).contains(&asked.members) {
        return Err(invalid("members", texts::not_within(&asked.members, &MEMBERS_MAX)));
    }

    let Resources { vcpus, memory_mib, disk_mib } = RESOURCES_MIN;
    if !asked.resources.holds(RESOURCES_MIN) {
        let why = texts::at_least_vcpu_mib_memory(&vcpus, &memory_mib, &disk_mib);
        return Err(invalid("resources", why));
    }

    names_fit(&asked)?;
    settings_fit(&asked)?;
    if let Some(version) =
        asked.version.as_ref().filter(|version| !state.knows_version(asked.engine, version))
    {
        return Err(message::unknown_version(asked.engine.product(), version).invalid("version"));
    }

    encryption_fits(state, before, asked.encryption)?;
    if let Some(before) = before {
        if before.restored_at != asked.restored_at {
            return Err(message::database_restored_meanwhile().stale());
        }

        let secret = match asked.encryption {
            Encryption::Wrapped(_) => Digest([0; 32]),
            Encryption::Off | Encryption::FromCreation | Encryption::Converted => before.secret,
        };

        let stays = [
            ("engine", before.engine == asked.engine),
            ("network", asked.network.is_none() || before.network == asked.network),
            ("secret", secret == asked.secret),
            ("locale", before.locale == asked.locale),
            (
                "version",
                (&before.version, &before.former_versions) == (&asked.version, &asked.former_versions),
            ),
        ];

        if let Some((field, _)) = stays.into_iter().find(|(_, is_same)| !is_same) {
            return Err(invalid(field, "stays: make another database"));
        }
        if asked.resources.disk_mib < before.resources.disk_mib {
            let has = before.resources.disk_mib;
            return Err(invalid("disk_mib", texts::has_mib_database_can_only(&has)));
        }
    }

    let (network, addresses) = match before {
        Some(before) => (before.network, before.addresses.clone()),
        None => (asked.network, addresses(state, asked.network)?),
    };

    let outside = match &asked.outside {
        Some(asked) => Some(outside(state, before.and_then(|before| before.outside.as_ref()), asked)?),
        None => None,
    };

    let counted = |database: &Database| state.without_shared_vcpus(takes(database), database.members.into());
    let takes = counted(&asked);
    let took = before.map(counted).unwrap_or_default();
    quota_suffices(state, draft.project, takes.minus(took))?;

    if state.level >= Level::THIRD
        && let Some(before) = before
    {
        super::beside_trash(state, |state| {
            has_room_to_grow(state, draft.id, before.resources, asked.resources)
        })?;
    }

    Ok(Database { network, addresses, outside, ..asked })
}

/// Checks that each member can grow on its current node. The reserve for test restores is not required,
/// because keeping a database from running out of space or memory matters more.
fn has_room_to_grow(
    state: &State,
    id: ResourceId,
    before: Resources,
    now: Resources,
) -> Result<(), Rejection> {
    let lacks = state.disks_of(scp_model::Unit::Member(id)).into_iter().filter_map(|(node, disk)| {
        let node = state.nodes.get(&node)?;
        let mut offered = state.offered_by_system(node);
        let on_added = state.disks_on(node.id).map(|(disk, _)| state.promised_on(node.id, disk)).sum();
        let allocated = state.allocated_on(node.id).minus(state.test_restore_reserve(node.id));
        let mut free =
            offered.minus(allocated.minus(Resources { disk_mib: on_added, ..Resources::default() }));
        if let Some(added) = disk.and_then(|disk| state.storage.disks.get(&(node.id, disk))) {
            offered.disk_mib = state.offered_on(added);
            free.disk_mib = state.free_on(node, disk);
        }

        Some(format!("{} {}", node.profile.name, shortage(now.minus(before), Room { offered, free })?))
    });

    let lacks: Vec<String> = lacks.collect();
    let database = state.resources.get(&ResourceKey { kind: Kind::Database, id });

    if lacks.is_empty() {
        return Ok(());
    }
    let Some(database) = database else { return Ok(()) };

    Err(Rejection::NoRoom {
        what: texts::named_database(&database.name).into(),
        why: format!("its members grow where they are, and {}", lacks.join(", and ")),
    })
}

/// Checks a change of a database's encryption setting. The refused changes would alter the password with
/// which the platform logs in to the database, or lose the key of its backups.
fn encryption_fits(state: &State, before: Option<&Database>, asked: Encryption) -> Result<(), Rejection> {
    match (before.map(|before| before.encryption), asked) {
        (None, Encryption::Off) | (Some(Encryption::Converted), Encryption::Wrapped(_)) => Ok(()),
        (Some(before), _) if before == asked => Ok(()),
        (None, Encryption::FromCreation) | (Some(Encryption::Off), Encryption::Converted) => {
            state.can_encrypt()
        }
        _ => Err(invalid("encrypted", "stays: make another database")),
    }
}

/// Checks only the size of the settings. Their names and values are checked by the API and the members,
/// because the valid settings differ between releases.
fn settings_fit(asked: &Database) -> Result<(), Rejection> {
    const BYTES_MAX: usize = 4 << 10;
    let settings = asked.settings.iter().map(|(name, value)| name.len() + value.len());
    let orders = asked.sort_orders.iter().map(|(schema, order)| schema.as_str().len() + order.len());
    if settings.chain(orders).chain(asked.locale.iter().map(String::len)).sum::<usize>() > BYTES_MAX {
        Err(invalid("settings", format!("have more than {BYTES_MAX} bytes")))
    } else {
        Ok(())
    }
}

/// Maximum number of source ranges of one database.
const RANGES_MAX: usize = 100;

/// Validates a database's external access, and allocates its floating IP. An assigned address stays, even if
/// the allowed sources change.
fn outside(state: &State, before: Option<&Outside>, asked: &Outside) -> Result<Outside, Rejection> {
    if asked.from.len() > RANGES_MAX {
        return Err(Rejection::LimitReached { what: "ranges".into(), limit: RANGES_MAX as u64 });
    }

    let given =
        before.filter(|before| asked.external.is_none_or(|external| Some(external) == before.external));
    if let Some(given) = given {
        return Ok(Outside { external: given.external, address: given.address, ..asked.clone() });
    }

    let external = match asked.external {
        Some(external) => external,
        None => external_with_room(state)?,
    };
    let address = free_address(state, external, asked.address)?;
    Ok(Outside { external: Some(external), address: Some(address), ..asked.clone() })
}

fn addresses(state: &State, network: Option<ResourceId>) -> Result<BTreeSet<std::net::IpAddr>, Rejection> {
    let network = network.ok_or_else(|| invalid("network", texts::needed_term()))?;
    one_of_each_family(state, network, &BTreeSet::new())
}

fn names_fit(asked: &Database) -> Result<(), Rejection> {
    for (field, count) in [
        ("users", asked.users.len()),
        ("read_only_users", asked.read_only_users.len()),
        ("schemas", asked.schemas.len()),
        ("extensions", asked.extensions.len()),
        ("kept_moments", asked.kept_moments.len()),
    ] {
        if count > NAMES_MAX {
            return Err(Rejection::LimitReached { what: field.into(), limit: NAMES_MAX as u64 });
        }
    }

    let mut names = asked.users.keys().chain(&asked.schemas);
    if let Some(name) = names.find(|name| scp_model::database::names::is_reserved(name.as_str())) {
        return Err(invalid("name", texts::for_platform_or_engine_choose(&name)));
    }

    if asked.users.values().any(|verifier| verifier.len() > VERIFIER_BYTES_MAX) {
        Err(invalid("users", "a password is checked against too long a text"))
    } else {
        Ok(())
    }
}

/// The resources that count towards a project's quota: vCPUs and memory for each member, but storage only once.
pub(crate) fn takes(database: &Database) -> Resources {
    let members = u64::from(database.members);
    let each = database.resources;
    Resources {
        vcpus: each.vcpus.saturating_mul(members),
        memory_mib: each.memory_mib.saturating_mul(members),
        disk_mib: each.disk_mib,
    }
}

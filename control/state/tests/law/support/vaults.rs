//! The lines of a script for backups in a partner city.

use scp_model::{
    Actor, Command, ImageId, Kind, ProjectId, ResourceKey, Subject, Timestamp,
    backup::vault::*,
    compliance::residency::DataClass,
    encryption::keys::{Wrapped, WrappedSecret},
};

use super::{Line, World, resources};

pub fn command(world: &mut World, line: &Line<'_>, root: Actor) -> Option<(Command, Actor)> {
    if !line.verb.starts_with("vault-") {
        return None;
    }

    let city = line.subject(0).parse().expect("a name");
    let keep_s = line.number("keep").unwrap_or(100);
    let change = match line.verb {
        "vault-set" => {
            let classes = line.setting("classes").unwrap_or("public,internal").split(',');
            let classes = classes.map(|it| it.parse::<DataClass>().expect("a class")).collect();
            VaultChange::Set(VaultSettings { every_s: line.number("every").unwrap_or(10), keep_s, classes })
        }
        "vault-remove" => VaultChange::Remove,
        "vault-restore" => VaultChange::Restore { to: None },
        "vault-host" => {
            VaultChange::Host { node: world.node(line.subject(1)), quota_bytes: 1 << 30, keep_s_max: keep_s }
        }
        _ => {
            let (node, report) = (world.node("a"), report(world, line));
            let report = ReportVault { node, partner: city, report };
            return Some((Command::ReportVault(Box::new(report)), Actor::Node(node)));
        }
    };

    Some((Command::ChangeVault(Box::new(ChangeVault { city, change })), root))
}

/// Parses a vault report. Its times are in seconds from now.
fn report(world: &mut World, line: &Line<'_>) -> VaultReport {
    let time = world.state.time.plus_ms(line.number("s").unwrap_or(100) * 1000);
    let id = |world: &mut World, kind| resources::id(world, kind, line.subject(2));
    match (line.verb, line.subjects.get(1).copied()) {
        ("vault-send", Some("project")) => {
            let project = ProjectId::from_u128(world.number("project", line.subject(2)));
            VaultReport::Sending { subjects: vec![Subject::Project(project)], until: time }
        }
        ("vault-send", _) => {
            let key = ResourceKey { kind: Kind::Volume, id: id(world, Kind::Volume) };
            VaultReport::Sending { subjects: vec![Subject::Resource(key)], until: time }
        }
        ("vault-removed", _) => VaultReport::Removed { before: Timestamp(u64::MAX) },
        ("vault-done", _) => VaultReport::BackedUp { request: None, run: VaultRun::default() },
        ("vault-restored", Some("database")) => {
            let secret = WrappedSecret::new(&Wrapped(vec![1; 60])).expect("it has that length");
            VaultReport::DatabaseRestored { database: id(world, Kind::Database), secret }
        }
        ("vault-restored", _) => {
            let content = world.state.compute.images.values().next().map(|it| it.content.clone());
            let image = content.map(|content| (ImageId::from_u128(999), content));
            VaultReport::VolumeRestored { volume: id(world, Kind::Volume), image }
        }
        (verb, _) => panic!("{verb} is no word of a script"),
    }
}

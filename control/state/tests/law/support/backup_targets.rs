//! Script commands for the backup target `nas`, which node `a` reaches.

use scp_model::{
    Actor, CityId, Command, Digest, Kind, Name, ProjectId, ResourceKey, Subject, backup::target::*,
};
use sha2::{Digest as _, Sha256};

use super::{Line, World, resources};

pub fn nas() -> Name {
    "nas".parse().expect("a name")
}

pub fn project(world: &mut World, name: &str) -> ProjectId {
    ProjectId::from_u128(world.number("project", name))
}

pub fn volume(world: &mut World, name: &str) -> Subject {
    Subject::Resource(ResourceKey { kind: Kind::Volume, id: resources::id(world, Kind::Volume, name) })
}

/// Builds a catalog entry for a backup of `item` at the current time.
pub fn entry(world: &World, item: Subject) -> CatalogEntry {
    let backup = world.state.describe_backup(item, world.now()).expect("the item exists");
    CatalogEntry {
        snapshot: Digest(Sha256::digest(world.state.index.to_le_bytes()).into()),
        backup,
        added_bytes: 1,
        directory: world.state.sending_directory(&nas()),
    }
}

pub fn reported(world: &World, report: TargetReport) -> (Command, Actor) {
    let node = world.state.find_node("a").expect("the city has this node").id;
    let report = ReportTarget { node, target: nas(), identity: "first".into(), report };
    (Command::ReportTarget(Box::new(report)), Actor::Node(node))
}

pub fn command(world: &mut World, line: &Line<'_>, root: Actor) -> Option<(Command, Actor)> {
    let change = match line.verb.strip_prefix("target-")? {
        "add" => TargetChange::Add(setup(world, line)),
        "run" => TargetChange::Run,
        "undelete" => TargetChange::Undelete,
        "remove" => TargetChange::Remove,
        "password" => TargetChange::RevealPassword,
        "recovered" => TargetChange::EndRecovery,
        "take-over" => TargetChange::TakeOver,
        "other-line" => {
            let found = [(CityId::from_u128(999), world.now())].into();
            return Some(reported(world, TargetReport::OtherLines(found)));
        }
        "forget" => TargetChange::Forget {
            project: project(world, "default"),
            objects: vec![volume(world, line.subject(0))],
        },
        "reach" => {
            let fault = line.subjects.first().map(|why| TargetFault {
                kind: if *why == "read-only" { TargetFaultKind::ReadOnly } else { TargetFaultKind::Full },
                why: (*why).into(),
                codes: Default::default(),
            });
            return Some(reported(world, TargetReport::Reach(fault)));
        }
        verb => {
            let report =
                TargetReport::Repository(Some(project(world, line.subject(0))), report(world, verb, line));
            return Some(reported(world, report));
        }
    };
    Some((Command::ChangeTarget(Box::new(ChangeTarget { target: nas(), change })), root))
}

fn setup(world: &mut World, line: &Line<'_>) -> TargetSetup {
    let access = TargetAccess {
        location: TargetLocation::Folder { path: "/mnt/nas".into() },
        credentials: "sealed".into(),
        identity: line.setting("identity").unwrap_or("first").into(),
        protection: TargetProtection::Deletable,
        rotation: line.number("rotation").unwrap_or(0),
    };

    let settings = TargetSettings {
        country: line.setting("country").map(|it| it.parse().expect("a country")),
        retention: line.setting("keep").unwrap_or("3d").parse().expect("a retention"),
        is_paused: line.setting("paused").is_some(),
        accepts_old_key: line.setting("old-key").is_some(),
        every_s: line.number("every").unwrap_or(DAY_MS / 1000),
        read_percent: line.setting("read").map(|percent| percent.parse().expect("a percentage")),
        ..TargetSettings::default()
    };
    TargetSetup { access, settings, tested_by: Some(world.node("a")) }
}

fn report(world: &mut World, verb: &str, line: &Line<'_>) -> RepositoryReport {
    match verb {
        "claim" => RepositoryReport::Claim,
        "saved" => {
            let item = volume(world, line.subject(1));
            RepositoryReport::Saved { ticket: None, entry: entry(world, item) }
        }
        "wanted" => RepositoryReport::Wanted(volume(world, line.subject(1))),
        "damage" => RepositoryReport::Damage(line.setting("why").map(str::to_owned)),
        "removed" => RepositoryReport::Removed {
            locked_until: line.number("locked").map(|ms| world.now().plus_ms(ms)),
        },
        _ => panic!("{} is no word of a script", line.verb),
    }
}

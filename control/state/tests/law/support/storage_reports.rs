//! Script commands for nodes' reports about databases and volumes.

use std::collections::BTreeSet;

use scp_model::{
    Epoch, Kind, Report, Timestamp, Unit,
    database::{Backup, Engine, MemberHealth, Position},
    fact::{MemberFact, MemberRun},
    volume::Defect,
};

use super::{
    Line, World, apps,
    resources::{database, id, list},
    versions,
};

/// Parses the database reports `report NODE engines` and `report NODE member DATABASE STATUS`. STATUS is, for
/// example, `serving level=a lost=b`, `following=7`, `halted=7` or `failing`, where 7 is a log position.
fn member_report(world: &mut World, line: &Line<'_>) -> Option<Report> {
    if line.subject(1) == "engines" {
        return Some(Report::Engines([(Engine::Postgres, "15".into())].into()));
    }
    if line.subject(1) != "member" {
        return None;
    }

    let (database, revision) = database(world, line, 2);
    let node = world.node(line.subject(0));
    let epoch = world.state.grant(Unit::Member(database), node).unwrap_or_default();

    let (now, upgrade) = (world.now(), versions::upgrade_report(world, database, line));
    let at = |offset| Position { timeline: 1, offset };
    let mut nodes = |key: &str| list(line, key).into_iter().map(|name| world.node(name)).collect();
    let run = match (line.number("halted"), line.number("following"), line.subjects.get(3)) {
        (Some(offset), ..) => MemberRun::Halted(at(offset)),
        (_, Some(offset), _) => MemberRun::Following(at(offset)),
        (.., Some(&"failing")) => MemberRun::Failing("the disk is full".into()),
        _ => MemberRun::Serving {
            settled: 1,
            warning: None,
            level: nodes("level"),
            lost: nodes("lost"),
            backup: Backup {
                holders: nodes("holders"),
                size_mib: line.number("backups").unwrap_or(0),
                full_at: if line.setting("full").is_some() { now } else { Timestamp(0) },
                ..Backup::default()
            },
        },
    };

    let (configured, needs_restart) =
        (line.number("configured").unwrap_or(0), line.setting("restart").is_some());
    let is_encrypted = line.setting("encrypted").is_some();
    let is_outdated = line.setting("outdated").is_some();
    let (sequence, health) = (
        0,
        MemberHealth {
            configured,
            needs_restart,
            is_encrypted,
            is_outdated,
            is_unverified: line.setting("unverified").is_some(),
            has_unlogged_tables: line.setting("unlogged").is_some(),
            row_security: list(line, "secured")
                .into_iter()
                .map(|role| (super::words::name("main"), [super::words::name(role)].into()))
                .collect(),
            created_schemas: list(line, "created").into_iter().map(super::words::name).collect(),
            refused_root: line.setting("refused").map(|_| apps::content(line).digest),
            upgrade,
            ..MemberHealth::default()
        },
    );

    Some(Report::Member(MemberFact { database, epoch, generation: 1, revision, run, sequence, health }))
}

/// Parses volume reports, such as `report NODE sync VOLUME lost=a,b level=c`.
pub fn report(world: &mut World, line: &Line<'_>) -> Option<Report> {
    if let Some(report) = member_report(world, line).or_else(|| versions::root_report(world, line)) {
        return Some(report);
    }

    let what = line.subject(1);
    if ![
        "sync",
        "proof",
        "blocks",
        "truncated",
        "missing",
        "head-lost",
        "head-closed",
        "head-gone",
        "copy-gone",
    ]
    .contains(&what)
    {
        return None;
    }

    let volume = id(world, Kind::Volume, line.subject(2));
    let status = world.state.storage.volumes.get(&volume).cloned().unwrap_or_default();
    let epoch = line.number("epoch").map_or(status.epoch, Epoch);
    let mut nodes = |key: &str| list(line, key).into_iter().map(|name| world.node(name)).collect();
    Some(match what {
        "sync" => {
            let revision = line.number("revision").unwrap_or(status.revision);
            Report::VolumeSync { volume, epoch, revision, lost: nodes("lost"), level: nodes("level") }
        }
        "truncated" | "missing" => {
            let defect = Some(if what == "missing" { Defect::Missing } else { Defect::Truncated });
            Report::ReplicaChecked { volume, revision: status.revision, defect }
        }
        "blocks" => {
            let replica = status.replicas.get(&world.node(line.subject(0)));
            let storage = scp_model::volume::ReplicaStorage {
                format: Some(scp_model::volume::ReplicaFormat::Plain),
                damaged_blocks: line.number("damaged").unwrap_or(0),
                is_unsettled: line.setting("unsettled").is_some(),
                is_standalone: line.setting("standalone").is_some(),
                converted_percent: line.number("converted").unwrap_or(0).try_into().expect("a percentage"),
                ..Default::default()
            };
            Report::ReplicaStorage { volume, epoch: replica.map_or(Epoch(0), |it| it.epoch), storage }
        }
        "proof" => {
            let mark = scp_model::volume::Mark { epoch, flush: 1 };
            Report::VolumeProof { volume, epoch, mark, refused: BTreeSet::new() }
        }
        "head-lost" => Report::HeadLost { volume, epoch },
        "head-closed" => Report::HeadClosed { volume, epoch },
        "head-gone" => Report::UnitGone { unit: Unit::Head(volume), epoch },
        _ => Report::UnitGone { unit: Unit::Replica(volume), epoch: Epoch(u64::MAX) },
    })
}

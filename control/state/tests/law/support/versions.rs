//! Script lines for root file systems, and for the upgrades of databases.

use scp_model::{
    Command, Digest, ImageId, Report, ResourceId,
    command::{DatabaseStep, StepDatabase},
    database::{
        Database,
        fetched::FetchedFiles,
        upgrade::{UpgradeOutcome, UpgradeReport},
    },
    encryption::keys::{Wrapped, WrappedSecret},
    unit::root::{Recipe, RootOutcome, RootRevision},
};

use super::{Line, World, apps::content, resources::database};

/// Parses `step-database NAME STEP`. STEP is `to=17` for a major upgrade, or `update`, `revert`, `cancel`,
/// `advance`, `restore fetched=FILES version=15` or `abandon`.
pub(super) fn step(database: ResourceId, world: &mut World, line: &Line<'_>) -> Command {
    let step = match (line.setting("to"), line.subjects.get(1).copied()) {
        (Some(to), _) => DatabaseStep::Upgrade { to: to.into() },
        (None, Some("update")) => DatabaseStep::Update,
        (None, Some("revert")) => DatabaseStep::Revert,
        (None, Some("cancel")) => DatabaseStep::Cancel,
        (None, Some("advance")) => DatabaseStep::Advance,
        (None, Some("restore")) => DatabaseStep::Restore {
            files: fetched(world, line).expect("fetched=FILES"),
            version: line.setting("version").unwrap_or("15").into(),
        },
        (None, Some("abandon")) => DatabaseStep::AbandonRestore,
        (None, other) => panic!("{other:?} is no step of a database"),
    };
    Command::StepDatabase(Box::new(StepDatabase { database, step }))
}

/// Parses `fetched=FILES`.
pub(super) fn fetched(world: &mut World, line: &Line<'_>) -> Option<FetchedFiles> {
    let id = ResourceId::from_u128(world.number("files", line.setting("fetched")?));
    Some(FetchedFiles { id, secret: WrappedSecret::new(&Wrapped(vec![1; 60]))?, to: None })
}

/// Prints a database's restore status for `show-restore NAME fetched=FILES`.
pub(super) fn show_restore(world: &mut World, line: &Line<'_>) -> String {
    let (id, files) = (database(world, line, 0).0, fetched(world, line).expect("fetched=FILES"));
    let state = &world.state;
    let shown = state.each::<Database>().find(|(it, _)| it.id == id).map(|(resource, spec)| {
        let status = &state.storage.databases[&id];
        let phase = if status.is_lost() {
            "lost"
        } else if status.is_restoring {
            "restoring"
        } else {
            "started"
        };
        format!("{phase}, version {}, generation {}", spec.recipe().version, resource.generation)
    });

    format!(
        "{}; files needed: {:?}\n",
        shown.as_deref().unwrap_or("gone"),
        state.needs_fetched(files.id, world.now())
    )
}

/// Parses `upgrade=rehearsed`, `converted` or `failed` in a member's report.
pub(super) fn upgrade_report(world: &World, database: ResourceId, line: &Line<'_>) -> Option<UpgradeReport> {
    let outcome = match line.setting("upgrade")? {
        "rehearsed" => UpgradeOutcome::Rehearsed,
        "converted" => UpgradeOutcome::Converted(world.now()),
        _ => UpgradeOutcome::Failed("pg_upgrade has failed".into()),
    };
    Some(UpgradeReport { id: world.state.storage.databases.get(&database)?.upgrade.as_ref()?.id, outcome })
}

/// Parses `report NODE root NAME archive=WORD`; without an archive the build has failed.
pub(super) fn root_report(world: &mut World, line: &Line<'_>) -> Option<Report> {
    let recipe = (line.subject(1) == "root").then(|| Recipe::named(line.subject(2)))??;
    let outcome = match line.setting("archive") {
        Some(word) => {
            let archive = ImageId::from_u128(world.number("image", word));
            RootOutcome::Built {
                revision: RootRevision { archive, versions: Digest([3; 32]) },
                content: content(line),
            }
        }
        None => RootOutcome::Failed("the mirror does not answer".into()),
    };
    Some(Report::Root { root: recipe.into(), outcome })
}

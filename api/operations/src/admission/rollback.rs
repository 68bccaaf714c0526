//! What a rollback restores: the code and variables of an earlier release, and the shares and databases that it had.
//!
//! A rollback never takes a share or a database away, because later writes would be lost. Nor does it change the size of instances.

use scp_formats::push::publishes_written_files;
use scp_model::{
    Kind, ResourceKey, Text,
    app::{
        App, Template,
        status::{Release, ReleasePhase},
    },
    database::Database,
};
use scp_state::{State, apps::AppRecord};

use crate::texts;

/// The template after a rollback to a release; 0 stands for the previous one.
pub fn template(state: &State, app: &App, number: u64) -> Result<Template, Text> {
    let record = record_of(state, app)?;
    let (number, template) = choose(state, record, &app.template, number)?;

    let live = record.status.live.and_then(|live| record.status.releases.get(&live));
    let writer = live.map(|release| &release.template).filter(|template| template.persistence.is_some());
    if writer
        .is_some_and(|writer| publishes_written_files(&(&writer.program).into(), &(&template.program).into()))
    {
        let name = &record.resource.name;
        return Err(texts::release_would_publish_files(&number).then(
            &texts::push_package_again_or_return()
                .colon(&format!("scpctl app rollback {name} {number} --with-data")),
        ));
    }

    Ok(template)
}

/// The template of a failed release. Only the newest one is retried, so that no later change is undone.
pub fn retried(state: &State, app: &App, number: u64) -> Result<Template, Text> {
    let mut template = match record_of(state, app)?.status.releases.iter().next_back() {
        Some((newest, Release { phase: ReleasePhase::Failed(_), template, .. })) if *newest == number => {
            template.clone()
        }
        _ => return Err(texts::release_cannot_be_retried(&number)),
    };

    // The return of a failed update puts restored databases in the place of those that the release had.
    for (engine, binding) in &mut template.databases {
        let resource = state.resources.get(&ResourceKey { kind: Kind::Database, id: binding.database });
        if resource.is_none_or(|resource| resource.is_trashed())
            && let Some(present) = app.template.databases.get(engine)
        {
            binding.clone_from(present);
        }
    }

    Ok(template)
}

fn record_of<'a>(state: &'a State, app: &App) -> Result<AppRecord<'a>, Text> {
    let key = app.site.subdomain.as_ref().and_then(|label| state.derived.resources.subdomains.get(label));
    key.and_then(|key| state.app(key.id)).ok_or_else(|| "a new application has no releases".into())
}

/// The number of the release to return to, and the resulting template.
fn choose(
    state: &State,
    record: AppRecord<'_>,
    now: &Template,
    number: u64,
) -> Result<(u64, Template), Text> {
    let name = &record.resource.name;
    let list = format!("scpctl app releases {name}");
    let mut were_live = record.status.releases.iter().rev().filter(|(_, release)| release.phase.was_live());
    if number != 0 {
        let found = were_live.find(|(candidate, _)| **candidate == number);
        let missing = || format!("release {number} was never live, or is not kept: {list}").into();
        return found.map(|(_, release)| (number, restored(state, now, release))).ok_or_else(missing);
    }

    let previous = were_live.find(|(_, release)| !is_repetition(state, &release.template, now));
    let (number, previous) = previous.ok_or_else(|| format!("no other release was live: {list}"))?;
    Some((*number, restored(state, now, previous))).filter(|(_, restored)| restored != now).ok_or_else(|| {
        format!(
            "release {number} differs only in its size, shares or databases, which this rollback would keep. \
             For older code, give the number of its release: {list}"
        )
        .into()
    })
}

/// Whether only restarts and repeated pushes, with whatever options, lie between two templates.
fn is_repetition(state: &State, then: &Template, now: &Template) -> bool {
    let Template { package, restarts, accepts_worse, .. } = *now;
    let mut repeated =
        Template { package, restarts, accepts_worse, commit: now.commit.clone(), ..then.clone() };
    if let (Some(repeated), Some(now)) = (&mut repeated.persistence, &now.persistence) {
        repeated.conflicts = now.conflicts;
        repeated.choices.clone_from(&now.choices);
    }
    state.is_same_package(then, now) && repeated == *now
}

pub(crate) fn restored(state: &State, now: &Template, release: &Release) -> Template {
    let Template { package, program, env, origin, commit, mounts, databases, .. } = release.template.clone();
    let mut template = Template { package, program, env, origin, commit, ..now.clone() };
    // A merge undoes the last one only if it has the same number as the merge before that.
    if let (Some(now), Some(then)) = (&mut template.persistence, &release.template.persistence) {
        now.choices.clone_from(&then.choices);
    }

    let is_mounted = |path: &str| now.mounts.iter().any(|mount| mount.path == path);
    template.mounts.extend(
        mounts.into_iter().filter(|mount| !is_mounted(&mount.path) && state.is_share_in_use(mount.share)),
    );

    for (engine, binding) in databases {
        let resource = state.resources.get(&ResourceKey { kind: Kind::Database, id: binding.database });
        let has_user = state
            .spec_of::<Database>(binding.database)
            .is_some_and(|database| database.writing_users().any(|(user, _)| *user == binding.user));
        if has_user && resource.is_some_and(|resource| !resource.is_trashed()) {
            template.databases.entry(engine).or_insert(binding);
        }
    }

    template
}

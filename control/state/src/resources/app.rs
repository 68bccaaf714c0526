//! Validates application specs.

use std::collections::BTreeSet;

use scp_model::{
    ImageId, Kind, Level, Name, ProjectId, Rejection, ResourceId, ResourceKey, Resources, Subject,
    app::{
        App, INSTANCES_MAX, Program, Scale, Template,
        cron::{Schedule, split_zone},
        logins::{LOGINS_MAX, Logins},
        persistence::FileAccess,
        publication::Publication,
    },
    control_character,
    database::Database,
    encryption::secret::{HasSecrets, counted_len},
    message,
    resource::Spec,
    site::check_url_path,
    texts,
    unit::{
        root::{self, Recipe, Software},
        sandbox::Power,
    },
};

use super::{Draft, invalid, quota_suffices, restored::has, site};
use crate::{
    State,
    limits::{COMMAND_BYTES_MAX, CRON_JOBS_MAX, RELEASES_MAX, SEALED_TEMPLATE_BYTES_MAX, TEMPLATE_BYTES_MAX},
};

/// Allowed memory, from a single-process web server to a large Java heap.
const MEMORY_MIB: std::ops::RangeInclusive<u64> = 64..=65_536;
const VCPUS: std::ops::RangeInclusive<u64> = 1..=64;
const MOUNTS_MAX: usize = 32;
const DESCRIPTION_CHARS_MAX: usize = 300;

pub(super) fn app(state: &State, draft: &Draft<'_>, mut asked: App) -> Result<App, Rejection> {
    let before = draft.own::<App>();
    let Scale { min, max } = asked.scale;
    if !(1..=max).contains(&min) || max > INSTANCES_MAX {
        let why = texts::from_1_to_minimum_at(&INSTANCES_MAX);
        return Err(invalid("instances", why));
    }

    if let Some(persistence) = &mut asked.template.persistence {
        persistence.access = if max > 1 { FileAccess::Network } else { FileAccess::Local };
    }

    if before.is_none_or(|before| before.template != asked.template) {
        template(state, draft.project, &asked.template)?;
        persistence(state, draft.id, &asked.template)?;
        if state.apps.statuses.get(&draft.id).is_some_and(|status| status.releases.len() >= RELEASES_MAX) {
            return Err(invalid("template", texts::too_many_releases_still_draining()));
        }
    }

    cron(state.level, &asked)?;
    let stated = asked.template.databases.values().filter_map(|binding| binding.logins.as_ref());
    if !stated.chain([&asked.logins]).all(Logins::is_within_limit) {
        return Err(message::too_many_database_logins(LOGINS_MAX).limit_reached());
    }

    if before.is_none_or(|before| before.publication != asked.publication) {
        asked.publication.iter().try_for_each(|published| publication(state, draft, published))?;
    }

    let network = before.and_then(|before| before.network).or(asked.network);
    if asked.network.is_some_and(|asked| Some(asked) != network) {
        return Err(invalid("network", texts::cannot_change_push_package_as()));
    }

    let groups = asked.groups.clone().or_else(|| before.and_then(|before| before.groups.clone()));
    let key = ResourceKey { kind: Kind::App, id: draft.id };
    site::id_is_free(state, key)?;

    let site = site::site(state, key, draft, before.map(|before| &before.site), asked.site.clone())?;
    quota_suffices(state, draft.project, takes(&asked).minus(before.map(takes).unwrap_or_default()))?;
    Ok(App { network, groups, site, ..asked })
}

/// The resources that count towards a project's quota. The extra instances of a rollout, builds and tasks do
/// not count.
pub(super) fn takes(app: &App) -> Resources {
    Resources {
        memory_mib: app.template.total_memory_mib().saturating_mul(app.scale.max.into()),
        ..Resources::default()
    }
}

/// The application whose live release still needs a database or share that its next release will not need.
pub(super) fn live_user_of(state: &State, key: ResourceKey) -> Option<String> {
    let mut running = state.apps().filter(|app| app.spec.power == Power::Running);
    running.find_map(|app| {
        let live = app.status.live?;
        let release = app.status.releases.get(&live)?;
        if !release.template.uses(key) {
            return None;
        }
        Some(format!("app {}, until release {live} is replaced", app.resource.name))
    })
}

/// An application as it returns from the trash: without the host names that others have taken meanwhile.
pub(super) fn restored(
    state: &State,
    key: ResourceKey,
    project: ProjectId,
    mut app: App,
) -> Result<App, Rejection> {
    let used = Spec::App(app.clone()).uses();
    if let Some(gone) = used.into_iter().find(|used| !has(state, project, used.kind, used.id)) {
        let word = gone.kind.word();
        let name = state.name_of(Subject::Resource(gone));
        return Err(match name {
            Some(name) => {
                invalid(word, texts::in_trash_too(&name).colon(&format!("scpctl trash restore {name}")))
            }
            None => invalid(word, "that the application used is deleted: push the package again"),
        });
    }

    // Deleting the application cancelled a rollout, which the restore starts again. Check that the runtime
    // for that rollout still exists.
    program(state, &app.template.program)?;
    persistence(state, key.id, &app.template)?;
    app.site = site::restored(state, key, project, app.site);
    // Drop the publication, because another application may have taken its name in the catalog.
    app.publication = None;
    Ok(app)
}

fn publication(state: &State, draft: &Draft<'_>, asked: &Publication) -> Result<(), Rejection> {
    uploaded(state, draft.project, asked.package)?;
    let description = &asked.description;
    if description.chars().count() > DESCRIPTION_CHARS_MAX || control_character(description).is_some() {
        return Err(invalid("description", texts::one_line_at_most_characters(&DESCRIPTION_CHARS_MAX)));
    }

    let name = state.name_of(Subject::Resource(ResourceKey { kind: Kind::App, id: draft.id }));
    if state.catalog().any(|(other, _)| other.id != draft.id && Some(&other.name) == name) {
        Err(invalid("name", "is in the catalog already, from another project: scpctl app catalog"))
    } else {
        Ok(())
    }
}

fn uploaded(state: &State, project: Option<ProjectId>, package: ImageId) -> Result<(), Rejection> {
    let image = state.compute.images.get(&package);
    if image.is_some_and(|image| image.is_archive && Some(image.project) == project) {
        Ok(())
    } else {
        Err(invalid("package", "was not uploaded to this project, or has expired: push it again"))
    }
}

fn template(state: &State, project: Option<ProjectId>, asked: &Template) -> Result<(), Rejection> {
    uploaded(state, project, asked.package)?;
    for (field, range, value) in [("memory_mib", MEMORY_MIB, asked.memory_mib), ("vcpus", VCPUS, asked.vcpus)]
    {
        if !range.contains(&value) {
            return Err(invalid(
                field,
                format!("{value} is not within {} to {}", range.start(), range.end()),
            ));
        }
    }

    template_fits(state.level, asked)?;
    let is_variable = |name: &str| {
        let name = match name.split_once('/') {
            Some((service, variable)) if asked.program.has_service(service) => variable,
            Some(_) | None => name,
        };
        name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
    };

    if let Some((name, _)) = asked.env.iter().find(|(name, value)| !is_variable(name) || value.contains('\0'))
    {
        return Err(invalid("env", texts::not_variable_such_as_site(&format!("{name:?}"))));
    }

    program(state, &asked.program)?;
    super::app_service::services(asked)?;

    for (engine, binding) in &asked.databases {
        let database = state.spec_of::<Database>(binding.database);
        if database.is_none_or(|database| database.engine != *engine) {
            return Err(invalid("databases", format!("the bound database is not {}", engine.product())));
        }
    }

    mounts(state, asked)
}

pub(crate) fn template_fits(level: Level, template: &Template) -> Result<(), Rejection> {
    let bytes = scp_codec::to_payload(template).map_or(usize::MAX, |bytes| bytes.len());
    let sealing: usize =
        template.secrets().into_iter().map(|secret| secret.len() - counted_len(level, secret)).sum();
    if bytes - sealing > TEMPLATE_BYTES_MAX {
        let why = format!("and the other settings have more than {TEMPLATE_BYTES_MAX} bytes");
        return Err(invalid("env", why));
    }
    if bytes > SEALED_TEMPLATE_BYTES_MAX {
        return Err(message::sealed_settings_too_large(SEALED_TEMPLATE_BYTES_MAX).invalid("env"));
    }

    Ok(())
}

fn program(state: &State, asked: &Program) -> Result<(), Rejection> {
    let is_built = |name: &Name| {
        let is_of_runtime = |recipe: &Recipe| recipe.software == Software::Language(asked.runtime);
        state.level >= Level::FOURTH && Recipe::named(name.as_str()).is_some_and(is_of_runtime)
    };

    let is_added = |name: &Name| state.app_settings().roots.contains_key(name);
    if let Some(root) =
        asked.root.iter().chain(&asked.default_root).find(|root| !is_added(root) && !is_built(root))
    {
        let why = texts::not_installed_in_city_administrator(&root)
            .colon(&format!("scpctl app runtime add {root}"));
        return Err(invalid("runtime", why));
    }

    if let Some(name) = asked.packages.iter().find(|name| !root::is_package_name(name)) {
        return Err(message::not_a_package_name(name.escape_debug()).invalid("packages"));
    }
    if asked.packages.len() > root::PACKAGES_MAX {
        return Err(message::too_many_packages(root::PACKAGES_MAX).limit_reached());
    }
    if !asked.packages.is_empty() && !asked.root_spec().is_some_and(|spec| is_built(&spec.name)) {
        return Err(message::packages_need_built_runtime().invalid("packages"));
    }

    let mut url_paths = asked.static_dirs.keys().filter(|path| *path != "/").chain([&asked.prefix]);
    url_paths
        .try_for_each(|path| check_url_path(path.trim_end_matches('/')))
        .map_err(|why| invalid("prefix", why))?;

    let mut directories = asked.static_dirs.values().chain(&asked.writable).chain([&asked.document_root]);
    directories.try_for_each(|path| directory("directories", path))?;

    let mut settings = asked.php_settings.iter().flat_map(|(name, value)| [name, value]);
    if settings.any(|text| control_character(text).is_some()) {
        return Err(invalid("php", "settings have one line each"));
    }

    if (1..=3600).contains(&asked.health.timeout_s) {
        Ok(())
    } else {
        Err(invalid("health_timeout_s", texts::from_least_most(&1, &3600)))
    }
}

fn mounts(state: &State, asked: &Template) -> Result<(), Rejection> {
    if asked.mounts.len() > MOUNTS_MAX {
        return Err(Rejection::LimitReached { what: "shared directories".into(), limit: MOUNTS_MAX as u64 });
    }

    let mut paths = BTreeSet::new();
    for mount in &asked.mounts {
        directory("mounts", &mount.path).and_then(|()| directory("mounts", &mount.directory))?;
        if matches!(mount.path.as_str(), "" | "/")
            || mount.directory.starts_with('/')
            || !paths.insert(&mount.path)
        {
            return Err(invalid("mounts", texts::must_be_one_directory_named(&format!("{:?}", mount.path))));
        }

        if !state.is_share_in_use(mount.share) {
            return Err(invalid("mounts", format!("{} is on a volume that is not a share", mount.path)));
        }
    }

    Ok(())
}

/// Checks that no two applications would merge their packages into the same files.
fn persistence(state: &State, app: ResourceId, asked: &Template) -> Result<(), Rejection> {
    let Some(asked) = &asked.persistence else { return Ok(()) };
    if !state.is_share_in_use(asked.share) {
        return Err(message::not_a_share().invalid("persistent_share"));
    }
    if asked.inherited.len() > MOUNTS_MAX {
        return Err(message::too_many_shared_directories(MOUNTS_MAX).limit_reached());
    }

    asked.inherited.iter().try_for_each(|path| directory("inherited_directories", path))?;
    let has_it = |template: &Template| {
        template.persistence.as_ref().is_some_and(|persistence| persistence.share == asked.share)
    };
    let mut others = state.apps().filter(|other| other.resource.id != app);
    match others.find(|other| has_it(&other.spec.template) || other.active_templates().any(has_it)) {
        Some(other) => Err(message::share_taken(&other.resource.name).invalid("persistent_share")),
        None => Ok(()),
    }
}

fn directory(field: &str, path: &str) -> Result<(), Rejection> {
    if control_character(path).is_some() || path.split('/').any(|part| part == "..") {
        Err(invalid(field, texts::has_or_control_character(&format!("{path:?}"))))
    } else {
        Ok(())
    }
}

fn cron(level: Level, asked: &App) -> Result<(), Rejection> {
    if asked.cron.len() > CRON_JOBS_MAX {
        return Err(Rejection::LimitReached { what: "cron jobs".into(), limit: CRON_JOBS_MAX as u64 });
    }

    for job in asked.cron.values() {
        if job.schedule.len() > 200 {
            return Err(invalid("schedule", "has more than 200 bytes"));
        }
        let (_, without_zone) = split_zone(&job.schedule);
        let fields = if level >= Level::FOURTH { without_zone } else { job.schedule.as_str() };
        fields.parse::<Schedule>().map_err(|why| invalid("schedule", why))?;
        if !(1..=COMMAND_BYTES_MAX).contains(&job.command.len()) {
            return Err(invalid("command", format!("has 1 to {COMMAND_BYTES_MAX} bytes")));
        }
    }

    Ok(())
}

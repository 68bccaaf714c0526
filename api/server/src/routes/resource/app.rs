//! Routes for applications: converts requests to specs.

pub(super) mod access;
pub(super) mod admin_only;
pub(super) mod capacity;
pub(super) mod catalog;
pub(crate) mod deploy;
mod inherited_rule;
mod kept_data;
mod logins;
pub(super) mod package;
mod ports;
mod region;
pub(crate) mod revert;
mod services;
pub(super) mod settings;
pub(crate) mod source;
pub(super) mod stage;

use std::collections::BTreeSet;

use scp_api_core::{call::Call, invalid::Invalid};
use scp_model::{
    ImageId, Kind, Name, Text,
    app::{
        App, Binding, CronJob, MEMORY_MIB, Mount, Program, Runtime, Scale, Template, cron,
        persistence::{Conflicts, FileAccess, MergeChoices, Persistence},
        serving::Serving,
    },
    database::Database,
    network::IpRange,
    resource::{Resource, Spec},
    site::{Route, Site},
    unit::{
        root::{Recipe, Software},
        sandbox::Power,
    },
};
use scp_operations::admission::{resource::Lookup, rollback};
use scp_state::{State, limits::TEMPLATE_BYTES_MAX};

use super::{Made, Served};
use crate::{
    texts,
    v1::{self, NewResource},
    view,
};

/// The variables that every shell overwrites. Only an image's process starts without a shell.
const SHELL_VARIABLES: [&str; 4] = ["IFS", "OPTIND", "PPID", "PWD"];

impl Served for App {
    type View = v1::App;
    type Create = v1::AppCreate;
    type Change = v1::AppChange;

    fn view(&self, state: &State, resource: &Resource) -> Self::View {
        view::app(state, state.app(resource.id).expect("an application has its status"))
    }

    async fn complete(call: &Call, resource: &Resource, view: &mut Self::View) {
        let Some(app) = call.state.app(resource.id) else { return };
        if !view.services.is_empty() {
            view.services = view::app_services(app, &services::facts(call, app).await);
        }

        let replaced = services::replaced_files(call, app).await;
        view.replaced_files = (replaced > 0).then_some(replaced);
    }

    fn changed(&self, lookup: &Lookup<'_>, body: &Self::Change, invalid: &mut Invalid) -> Option<Spec> {
        let mut app = self.clone();
        if let Some(number) = body.rollback {
            app.template = invalid.take("rollback", rollback::template(lookup.state, self, number))?;
        }
        if let Some(number) = body.retry {
            app.template = invalid.take("retry", rollback::retried(lookup.state, &app, number))?;
        }
        change_template(lookup, &mut app.template, body, invalid);
        change_persistence(lookup, &mut app.template, body, invalid);
        count_reinstall(lookup.state, &mut app.template, body);
        region::change(lookup.state, &mut app.template, body, invalid);
        admin_only::change(lookup, &mut app, body, invalid);
        source::change(lookup, self, &mut app, body, invalid);

        let is_converted = self.template.persistence.is_none() && app.template.persistence.is_some();
        let scale = if is_converted { Scale { min: 1, max: 1 } } else { self.scale };

        // If the request gives only the minimum or only the maximum, adjust the other so that `min <= max`.
        let min = body.min_instances.unwrap_or(scale.min.min(body.max_instances.unwrap_or(u8::MAX)));
        app.scale = Scale { min, max: body.max_instances.unwrap_or(scale.max.max(min)) };
        app.power = match body.running {
            Some(true) => Power::Running,
            Some(false) => Power::Stopped,
            None => self.power,
        };

        change_site(&mut app.site, &body.add_routes, &body.remove_routes, body.allow_http, invalid);
        ports::change(lookup, &mut app, body, invalid);
        invalid.take("staff_only", inherited_rule::apply(lookup, &self.template, &mut app, body));
        change_access(lookup.state, &mut app.site, body.staff_only.as_ref(), invalid);
        app.site.omits_default_route =
            body.default_route.map_or(self.site.omits_default_route, |has_default_route| !has_default_route);

        if let Some(groups) = &body.security_groups {
            let found = groups
                .iter()
                .map(|text| invalid.take("security_groups", lookup.find(Kind::SecurityGroup, text)));
            app.groups = Some(found.flatten().collect());
        }

        for name in &body.remove_cron {
            let job = Name::new(name).ok().and_then(|name| app.cron.remove(&name));
            invalid.check(job.is_some(), "remove_cron", format!("there is no job {name}"));
        }

        let zone = region::zone_of_new_jobs(lookup.state, &app.template.region, body);
        for (name, job) in &body.cron {
            if let Some(zone) = cron::split_zone(&job.schedule).0 {
                invalid.take("time_zone", scp_formats::time_zone::checked(zone));
            }
            let Some(name) = invalid.take("cron", Name::new(name)) else { continue };
            let schedule = region::schedule(&job.schedule, self.cron.get(&name), zone.as_deref());
            let is_stored = self.cron.get(&name).is_some_and(|stored| stored.schedule == schedule);
            invalid.check(
                is_stored || !cron::never_runs(&schedule),
                "schedule",
                texts::schedule_never_runs(),
            );
            app.cron.insert(name, CronJob { schedule, command: job.command.clone() });
        }

        if let Some(id) = lookup.changed {
            let before = lookup.state.app(id)?;
            logins::change(before, &mut app, body, invalid);
            kept_data::check(before, &app, body, invalid);
        }

        Some(Spec::App(app))
    }

    fn may_become(&self, call: &Call, after: Option<&Self>) -> Result<(), v1::Problem> {
        after.map_or(Ok(()), |after| ports::may_publish(call, &self.site, &after.site))
    }
}

impl Made for App {
    fn head(body: &Self::Create) -> NewResource<'_> {
        body.head()
    }

    fn asked(lookup: &Lookup<'_>, body: &Self::Create, invalid: &mut Invalid) -> Option<Spec> {
        let network = match body.network.as_deref() {
            None => None,
            Some(text) => Some(invalid.take("network", lookup.find(Kind::Network, text))?),
        };

        invalid.check(
            body.settings.package.is_some(),
            "package",
            "is needed: upload one to /v1/packages/{id}",
        );
        invalid.check(body.settings.program.is_some(), "program", "is needed, with its runtime at least");

        let template =
            Template { region: lookup.state.region(), ..Template::new(ImageId::default(), MEMORY_MIB) };
        Self { network, ..Self::new(template) }.changed(lookup, &body.settings, invalid)
    }

    fn may_be_made(&self, call: &Call) -> Result<(), v1::Problem> {
        ports::may_publish(call, &Site::default(), &self.site)
    }
}

fn change_template(
    lookup: &Lookup<'_>,
    template: &mut Template,
    body: &v1::AppChange,
    invalid: &mut Invalid,
) {
    let old_package = template.package;
    let honoured_image = template.program.honours_image;

    if let Some(id) = &body.package
        && let Some(package) = invalid.take("package", id.parse::<ImageId>())
    {
        if template.package != package {
            template.origin = None;
        }
        template.package = package;
    }

    if let Some(origin) = &body.origin {
        let verified = catalog::verified_origin(lookup.state, origin, template.package);
        template.origin = invalid.take("origin", verified).map(Box::new);
    }

    if let Some(program) = &body.program
        && let Some(program) = invalid.take("program", Program::try_from(program))
    {
        invalid.take("program", scp_formats::restrictions::check(&program.closed_paths));
        let before = std::mem::take(&mut template.program);
        let keeps_default =
            old_package != ImageId::default() && before.runtime == program.runtime && before.root.is_none();
        let default_root = match program.root {
            Some(_) => None,
            None if keeps_default => before.default_root,
            None => default_root(lookup.state, program.runtime),
        };

        let Program { serving, stated, packages, services, .. } = before;
        template.program = Program { serving, stated, default_root, packages, ..program };
        services::inherit(template, &services);
    }

    services::resize(template, body, invalid);
    change_root(&mut template.program, body, invalid);

    // Enable `honours_image` only for a new package, so that a container image deployed by release 0.3 keeps
    // running as the same user until then.
    let is_new =
        template.package != old_package || template.program.is_pulled() || template.program.is_composed();
    template.program.honours_image = template.program.runtime == Runtime::Oci && (honoured_image || is_new);
    change_serving(&mut template.program, body, invalid);
    change_env(lookup, template, body, invalid);

    template.memory_mib = body.memory_mib.unwrap_or(template.memory_mib);
    template.vcpus = body.vcpus.unwrap_or(template.vcpus);
    template.restarts += u64::from(body.restart);

    // An acceptance covers one package, so that the next one is checked again.
    if body.accept || body.package.is_some() || body.rollback.is_some() {
        template.accepts_worse = body.accept;
    }

    for text in &body.unbind {
        let Some(id) = invalid.take("unbind", lookup.find(Kind::Database, text)) else { continue };
        invalid.check(
            template.databases.values().any(|database| database.database == id),
            "unbind",
            format!("{text} is not bound"),
        );
        template.databases.retain(|_, binding| binding.database != id);
    }

    for asked in &body.bind {
        bind(lookup, template, asked, invalid);
    }

    if let Some(mounts) = &body.mounts {
        let mount = |mount: &v1::AppMount| {
            let share = invalid.take("mounts", lookup.find(Kind::Volume, &mount.share))?;
            Some(Mount {
                path: mount.path.trim_end_matches('/').into(),
                share,
                directory: mount.directory.clone(),
            })
        };
        template.mounts = mounts.iter().filter_map(mount).collect();
    }
}

fn change_env(lookup: &Lookup<'_>, template: &mut Template, body: &v1::AppChange, invalid: &mut Invalid) {
    for (name, value) in &body.env {
        invalid.check(name != "PORT" || value.is_none(), "env", texts::platform_sets_port());
        let value = value.as_deref().map(|value| lookup.secret(value));
        let is_new = value.is_some() && value.as_ref() != template.env.get(name);
        let is_lost = SHELL_VARIABLES.contains(&name.as_str()) && template.program.runtime != Runtime::Oci;
        invalid.check(!(is_new && is_lost), "env", texts::shell_sets_variable(name));
        match value {
            Some(value) => template.env.insert(name.clone(), value),
            None => template.env.remove(name),
        };
    }

    let env_bytes: usize =
        body.env.iter().map(|(name, value)| name.len() + value.as_ref().map_or(0, String::len)).sum();
    let too_long = scp_model::message::too_long(env_bytes, TEMPLATE_BYTES_MAX).english();
    invalid.check(env_bytes <= TEMPLATE_BYTES_MAX, "env", too_long);
}

/// Returns a runtime's default root file system.
fn default_root(state: &State, runtime: Runtime) -> Option<Name> {
    state.default_recipe(Software::Language(runtime)).map(Recipe::name)
}

fn change_root(program: &mut Program, body: &v1::AppChange, invalid: &mut Invalid) {
    if let Some(version) = &body.runtime_version
        && let Some(name) = invalid.take("runtime_version", Name::new(version))
        && program.root.is_none()
        && program.root_spec().is_none_or(|spec| spec.name != name)
    {
        program.default_root = Some(name);
    }

    if let Some(packages) = &body.packages {
        program.packages = packages.iter().cloned().collect();
    }
}

fn change_persistence(
    lookup: &Lookup<'_>,
    template: &mut Template,
    body: &v1::AppChange,
    invalid: &mut Invalid,
) {
    match body.persistent_share.as_deref() {
        None => {}
        Some("") => template.persistence = None,
        Some(text) => {
            let Some(share) = invalid.take("persistent_share", lookup.find(Kind::Volume, text)) else {
                return;
            };
            if template.persistence.as_ref().is_none_or(|persistence| persistence.share != share) {
                let inherited = body.inherited_directories.iter().cloned().collect();
                // `access` is a placeholder; the state derives the real value.
                let access = FileAccess::Local;
                template.persistence = Some(Persistence {
                    share,
                    access,
                    conflicts: Conflicts::Refuse,
                    inherited,
                    choices: MergeChoices::default(),
                });
            }
        }
    }

    let stated = body.conflicts.as_deref().map(MergeChoices::parse);
    let stated = stated.and_then(|conflicts| invalid.take("conflicts", conflicts));

    // A conflict policy applies to one package, so reset it for each new package or rollback.
    let is_due = stated.is_some() || body.package.is_some() || body.rollback.is_some();
    if is_due && let Some(persistence) = template.persistence.as_mut() {
        let (conflicts, choices) = stated.unwrap_or_default();
        persistence.conflicts = conflicts;
        // A retry keeps what was decided for its package.
        if body.retry.is_none() {
            persistence.choices.files.clear();
        }
        persistence.choices.files.extend(choices.files);
    }

    // A WAR needs a build to unpack it. Otherwise Tomcat would put its files outside the share.
    let program = &mut template.program;
    program.needs_build |=
        template.persistence.is_some() && program.runtime == Runtime::Java && program.command.is_none();
}

/// Makes a push that asks for the package's files a merge of its own, even if that package is merged already: the
/// application may have replaced them since.
fn count_reinstall(state: &State, template: &mut Template, body: &v1::AppChange) {
    let Some(Persistence { conflicts, choices, .. }) = template.persistence.as_mut() else { return };
    let has_choice = *conflicts == Conflicts::Package || !choices.files.is_empty();

    let is_push = body.package.is_some() || body.retry.is_some();
    if is_push && has_choice && state.level >= scp_model::Level::FIFTH {
        choices.reinstalls += 1;
    }
}

/// Applies the changes to the application's serving rules.
fn change_serving(program: &mut Program, body: &v1::AppChange, invalid: &mut Invalid) {
    if let Some(serving) = &body.serving
        && let Some(serving) = invalid.take("serving", Serving::try_from(serving.clone()))
    {
        program.serving = Some(serving);
    }
    if let Some(stated) = &body.stated {
        program.stated.clone_from(stated);
    }
}

fn bind(
    lookup: &Lookup<'_>,
    template: &mut Template,
    asked: &v1::AppBind,
    invalid: &mut Invalid,
) -> Option<()> {
    let id = invalid.take("bind.database", lookup.find(Kind::Database, &asked.database))?;
    let database = lookup.state.spec_of::<Database>(id)?;
    let before = template.databases.get(&database.engine).filter(|before| before.database == id);

    let user = asked.user.as_deref().or(before.map(|binding| binding.user.as_str()));
    let user = invalid.take("bind.user", find_name(user, database.users.keys()));
    if let Some(user) = user.as_ref().filter(|user| database.read_only_users.contains(*user)) {
        invalid.add("bind.user", texts::login_user_is_read_only(user));
    }
    let schema = asked.schema.as_deref().or(before.map(|binding| binding.schema.as_str()));
    let status = lookup.state.storage.databases.get(&id);
    let created = status.into_iter().flat_map(|status| status.created_schemas());
    let schema = invalid.take("bind.schema", find_name(schema, database.schemas.iter().chain(created)));

    let given = asked.password.as_deref().map(|password| lookup.secret(password));
    let password = given.or_else(|| before.map(|binding| binding.password.clone()));
    let scheme = asked
        .scheme
        .clone()
        .or_else(|| before.and_then(|binding| binding.scheme.clone()))
        .filter(|scheme| !scheme.is_empty());

    let is_scheme = |text: &String| text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.:".contains(c));
    invalid.check(
        scheme.iter().all(is_scheme),
        "bind.scheme",
        "is a URL scheme such as postgres or mysql+pymysql",
    );

    logins::check_fingerprints(asked, invalid);
    let logins = logins::of_binding(lookup.state, asked, before, template.databases.get(&database.engine));
    let binding = Binding {
        database: id,
        password: invalid.take("bind.password", password.ok_or_else(scp_model::texts::needed_term))?,
        user: user?,
        schema: schema?,
        accepts_any_login: logins::accepts_any(asked, before, logins.as_ref()),
        logins,
        scheme,
        former_hosts: before.map(|binding| binding.former_hosts.clone()).unwrap_or_default(),
    };

    template.databases.insert(database.engine, binding);
    Some(())
}

/// Finds a required name among the users or the logical databases of a database.
fn find_name<'a>(name: Option<&str>, mut known: impl Iterator<Item = &'a Name>) -> Result<Name, Text> {
    let name = name.ok_or_else(scp_model::texts::needed_term)?;
    let found = known.find(|candidate| candidate.as_str() == name);
    found.cloned().ok_or_else(|| format!("the database has no {name}").into())
}

fn ranges(field: &str, texts: &[String], invalid: &mut Invalid) -> BTreeSet<IpRange> {
    texts.iter().filter_map(|text| invalid.take(field, text.parse::<IpRange>())).collect()
}

pub(crate) fn change_access(
    state: &State,
    site: &mut Site,
    change: Option<&v1::StaffOnly>,
    invalid: &mut Invalid,
) {
    let Some(v1::StaffOnly { groups, networks }) = change else { return };
    if let Some(groups) = groups
        && let Some(rule) =
            invalid.take("staff_only.groups", crate::staff::rule::with_groups(state, &site.access, groups))
    {
        site.access = rule;
    }

    if let Some(networks) = networks {
        site.access.networks = ranges("staff_only.networks", networks, invalid);
    }
}

pub(super) fn change_site(
    site: &mut Site,
    add: &[String],
    remove: &[String],
    allow_http: Option<bool>,
    invalid: &mut Invalid,
) {
    for text in remove {
        let Some(route) = invalid.take("remove_routes", text.parse::<Route>()) else { continue };
        invalid.check(site.routes.remove(&route), "remove_routes", texts::not_one_own_routes(&route));
    }

    site.routes.extend(add.iter().filter_map(|text| invalid.take("add_routes", text.parse::<Route>())));
    site.allows_http = allow_http.unwrap_or(site.allows_http);
}

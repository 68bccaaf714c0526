//! Routes for databases: the generic resource routes, plus connections and switchover.

pub(super) mod activity;
pub(super) mod extensions;
pub(crate) mod import;
mod restore;
pub(crate) mod settings;
pub(super) mod upgrade;
mod users;

use std::collections::BTreeSet;

use axum::{
    extract::{
        Path,
        ws::{WebSocketUpgrade, rejection::WebSocketUpgradeRejection},
    },
    http::header,
    response::IntoResponse,
};
use scp_api_core::{
    authorize::Action,
    call::{Answer, Call},
    invalid::Invalid,
    resource::scope,
    view::{
        database::{awaited, build_failure, obstacle},
        node_reference,
    },
};
use scp_backend::requests::{CheckRestore, QUICK};
use scp_model::{
    Command, Digest, Kind, Level, Name, NodeId, ResourceId, Resources, Subject, Text, Timestamp,
    command::{Access, ReplacePrimary},
    database::{
        Aside, Database, DatabaseStatus, Durability, Encryption, Engine, Member, MemberPhase, Outside,
        Restore, upgrade::FormerVersion,
    },
    message,
    node::Node,
    resource::{Resource, Spec},
    unit::root::Software,
};
use scp_operations::admission::{import::watched, resource::Lookup};
use scp_state::State;

use super::{Made, Served, external::ranges, reference};
use crate::{
    body::Params,
    problem::Code,
    routes::console,
    texts,
    v1::{self, NewResource, Problem},
    view::encryption,
};

const DEFAULT_RESOURCES: Resources = Resources { vcpus: 1, memory_mib: 1 << 10, disk_mib: 10 << 10 };

fn durability(asked: v1::Durability) -> Durability {
    match asked {
        v1::Durability::Replicated => Durability::Replicated,
        v1::Durability::Degrading => Durability::Degrading,
        v1::Durability::Local => Durability::Local,
    }
}

fn phase(phase: MemberPhase) -> &'static str {
    match phase {
        MemberPhase::Starting => "starting",
        MemberPhase::Serving => "serving",
        MemberPhase::Following => "following",
        MemberPhase::Failing => "failing",
    }
}

/// The engine, if any server has it or the city can build it.
fn installed(state: &State, engine: Engine) -> Result<Engine, Text> {
    let is_available = state.storage.engines.values().any(|engines| engines.contains_key(&engine))
        || state.nodes.values().any(|node| node.app_support.builds_roots)
        || Software::Engine(engine).recipes().any(|recipe| state.root_archive(&recipe.into()).is_some());
    if is_available {
        return Ok(engine);
    }

    let packages = match engine {
        Engine::Postgres => "postgresql",
        Engine::Mysql => "mariadb-server-core mariadb-backup mariadb-client",
    };

    Err(format!(
        "no server has {}. On each that is to have databases: apt-get install runc golang-github-containers-common \
         xfsprogs zstd {packages}. It is found within a minute",
        engine.product()
    ).into())
}

/// Whether the database accepts writes and has applied its entire spec.
fn is_ready(resource: &Resource, database: &Database, status: &DatabaseStatus) -> bool {
    let serves =
        |member: &Member| member.phase == MemberPhase::Serving && member.health.write_error.is_none();
    let primary = status.primary.and_then(|primary| status.members.get(&primary));
    let is_safe = database.durability != Durability::Replicated
        || database.members == 1
        || status.confirmed().next().is_some();
    primary.is_some_and(serves) && is_safe && status.generation == resource.generation
}

fn aside(aside: &Aside) -> v1::DatabaseAside {
    v1::DatabaseAside { at: aside.at.into(), transactions: aside.transactions }
}

fn outside(
    lookup: &Lookup<'_>,
    asked: &v1::DatabasePublic,
    before: Option<&Outside>,
    invalid: &mut Invalid,
) -> Option<Outside> {
    let external = match asked.external_network.as_deref() {
        None => None,
        Some(text) => {
            Some(invalid.take("public.external_network", lookup.find(Kind::ExternalNetwork, text))?)
        }
    };

    let from = if asked.allow.is_empty() {
        let kept = before.map(|before| before.from.clone());
        invalid.take("public.allow", kept.ok_or_else(|| message::sources_needed().english()))?
    } else {
        ranges(&asked.allow, "public.allow", invalid)?
    };

    let by_default = before.map_or(lookup.state.level >= Level::FIFTH, |before| before.requires_tls);
    Some(Outside { external, address: None, from, requires_tls: asked.requires_tls.unwrap_or(by_default) })
}

/// The engine's product name, with the version on the primary's node.
fn product(state: &State, database: &Database, status: &DatabaseStatus) -> String {
    let engine = database.engine;
    let recipe = database.recipe();
    let primary = status
        .primary
        .filter(|node| status.members.get(node).is_some_and(|member| member.health.root.is_none()));
    let installed = primary
        .and_then(|primary| state.engine_on(primary, engine))
        .filter(|version| recipe.has_version(version));
    format!("{} {}", engine.product(), installed.unwrap_or(recipe.version))
}

fn member_view(state: &State, node: NodeId, member: &Member) -> v1::DatabaseMember {
    v1::DatabaseMember {
        node: node_reference(state, node),
        phase: phase(member.phase).into(),
        since: member.since.into(),
        confirmed: member.is_confirmed,
        up: state.nodes.get(&node).is_some_and(|node| node.is_up()),
        message: member.message.clone(),
        lag_s: member.health.lag_s,
        waiting_commits: member.health.waiting_commits,
        oom_kills: member.health.oom_kills,
        write_error: member.health.write_error.clone(),
        needs_restart: member.health.needs_restart,
    }
}

/// Returns `None` until the database has a full backup.
fn backup_view(database: &Database, status: &DatabaseStatus) -> Option<v1::DatabaseBackup> {
    let backup = &status.backup;
    if backup.full_at == Timestamp(0) {
        return None;
    }

    let is_checked = backup.checked_at != Timestamp(0);
    Some(v1::DatabaseBackup {
        full_at: backup.full_at.into(),
        until: backup.until.into(),
        checked_at: is_checked.then(|| backup.checked_at.into()),
        aside: backup.aside.iter().map(aside).collect(),
        size_mib: backup.size_mib,
        kept_moments: database.kept_moments.iter().copied().map(v1::Time).collect(),
    })
}

/// Returns `None` until the database has its public address.
fn outside_view(outside: &Outside) -> Option<v1::DatabaseOutside> {
    Some(v1::DatabaseOutside {
        address: outside.address?.to_string(),
        allow: outside.from.iter().map(ToString::to_string).collect(),
        requires_tls: outside.requires_tls,
    })
}

impl Served for Database {
    type View = v1::Database;
    type Create = v1::DatabaseCreate;
    type Change = v1::DatabaseChange;

    fn view(&self, state: &State, resource: &Resource) -> Self::View {
        let status = state.storage.databases.get(&resource.id).cloned().unwrap_or_default();
        let members = status.members.iter().map(|(node, member)| member_view(state, *node, member));
        let former = |former: &FormerVersion| v1::DatabaseFormerVersion {
            version: former.version.clone(),
            until: former.until.into(),
        };

        let awaited = awaited(state, self, &status);
        v1::Database {
            engine: self.engine.word().into(),
            product: product(state, self, &status),
            version: Some(self.recipe().version.into()),
            former_versions: self.former_versions.iter().map(former).collect(),
            later_versions: upgrade::later_versions(state, self),
            upgrade: status.upgrade.as_deref().map(upgrade::view),
            awaited_runtime: awaited.map(|recipe| recipe.name().to_string()),
            build_failure: build_failure(state, resource, awaited),
            wanted_members: self.members,
            members: members.collect(),
            primary: status.primary.map(|node| node_reference(state, node)),
            obstacle: obstacle(state, resource.id, self, &status).map(String::from),
            ready: is_ready(resource, self, &status) && state.is_configured(resource.id),
            vcpus: self.resources.vcpus,
            memory_mib: self.resources.memory_mib,
            storage_mib: self.resources.disk_mib,
            durability: match self.durability {
                Durability::Replicated => v1::Durability::Replicated,
                Durability::Degrading => v1::Durability::Degrading,
                Durability::Local => v1::Durability::Local,
            },
            network: self.network.map(|network| reference(state, Kind::Network, network)),
            last_app: crate::view::last_app(state, resource),
            dns_name: state.database_name(resource),
            addresses: self.addresses.iter().map(ToString::to_string).collect(),
            port: self.engine.port(),
            read_port: self.engine.port() + 1,
            users: self.users.keys().map(ToString::to_string).collect(),
            read_only_users: self.read_only_users.iter().map(ToString::to_string).collect(),
            rotating_users: users::rotating(self),
            databases: restore::inner_databases(state, resource, self),
            extensions: self.extensions.iter().map(ToString::to_string).collect(),
            backup: backup_view(self, &status),
            locale: self.locale.clone(),
            default_locale: self.defaults.locale.clone(),
            default_time_zone: self.defaults.time_zone.clone(),
            keeps_grants: state.level >= Level::FIFTH,
            row_security: users::row_security(&status),
            settings: self.settings.clone(),
            encryption: encryption::of_database(state, resource.id, self),
            public: self.outside.as_ref().and_then(outside_view),
        }
    }

    fn changed(&self, lookup: &Lookup<'_>, body: &Self::Change, invalid: &mut Invalid) -> Option<Spec> {
        if let Some(id) = lookup.changed {
            users::check_bindings(lookup.state, id, body, invalid);
        }

        let mut changed = self.clone();
        changed.members = body.members.unwrap_or(self.members);
        changed.resources.disk_mib = body.storage_mib.unwrap_or(self.resources.disk_mib);
        changed.durability = body.durability.map_or(self.durability, durability);

        users::change(lookup, &mut changed, body, invalid)?;
        settings::change(lookup.state.level, &mut changed, body, invalid);

        changed.full_after = body.backup_after.map_or(self.full_after, |after| after.0);
        changed.kept_moments.extend(body.keep_moment.map(|at| at.0));
        changed.kept_moments.retain(|at| body.release_moment.is_none_or(|released| released.0 != *at));
        changed.restarts += u64::from(body.restart == Some(true));
        if body.encrypt && !self.encryption.is_on() {
            changed.encryption = Encryption::Converted;
        }

        if let Some(public) = &body.public {
            changed.outside = Some(outside(lookup, public, self.outside.as_ref(), invalid)?);
        }
        if body.private == Some(true) {
            changed.outside = None;
        }

        if let Some(database) = &body.database {
            changed.schemas.insert(invalid.take("database", Name::new(database))?);
        }
        settings::change_sort_orders(&mut changed, body, invalid);

        if let Some(extension) = &body.extension {
            if self.engine == Engine::Mysql {
                let none = "MariaDB has none; what it can do is there for all its users".to_owned();
                invalid.take::<(), _>("extension", Err(none))?;
            }
            let extension = invalid.take("extension", Name::new(extension))?;
            let allowed = extensions::allowed(lookup.state, extension);
            changed.extensions.insert(invalid.take("extension", allowed)?);
        }
        if let Some(extension) = &body.without_extension {
            let extension = invalid.take("without_extension", Name::new(extension))?;
            if !changed.extensions.remove(&extension) {
                invalid.take::<(), _>("without_extension", Err(format!("{extension} was not asked for")))?;
            }
        }

        Some(Spec::Database(changed))
    }
}

impl Made for Database {
    fn head(body: &Self::Create) -> NewResource<'_> {
        body.head()
    }

    async fn prepare_creation(spec: &mut Spec, id: ResourceId, call: &Call) -> Result<(), Problem> {
        let Spec::Database(Self { from: Some(from @ Restore { aside: None, .. }), .. }) = spec else {
            return Ok(());
        };
        from.at_least = restore::at_least(&call.state, id, from, call.cluster().now());

        let request = CheckRestore { of: from.of, period: from.period, to: from.to };
        // If this check gets no reply, the new database's primary decides whether the restore is possible.
        let obstacle = call.cluster().call(call.cluster().node(), request, QUICK).await.ok().flatten();
        obstacle.map_or(Ok(()), |why| Err(Problem::invalid_field("at", why)))
    }

    fn asked(lookup: &Lookup<'_>, body: &Self::Create, invalid: &mut Invalid) -> Option<Spec> {
        let engine = Engine::from_word(&body.engine);
        let engine = engine.ok_or_else(|| format!("{:?} is none; there are postgres and mysql", body.engine));
        let engine = invalid.take("engine", engine)?;
        let engine = invalid.take("engine", installed(lookup.state, engine))?;

        let network = match body.network.as_deref() {
            None => None,
            Some(text) => Some(invalid.take("network", lookup.find(Kind::Network, text))?),
        };

        let password = invalid.take("password", users::verifier(engine, &body.password, None))?;
        let outside = match &body.public {
            None => None,
            Some(public) => Some(outside(lookup, public, None, invalid)?),
        };

        // An invalid name has already been reported.
        let name = Name::new(body.name.as_str()).ok()?;
        let from = match body.from.as_deref() {
            None => None,
            Some(text) => Some(invalid.take("from", restore::source(lookup, engine, text, body))?),
        };

        // If this is a retry, reuse the existing database's random values, because new ones would differ.
        let id = body.id.as_deref().and_then(|id| id.parse::<ResourceId>().ok());
        let existing = id.and_then(|id| lookup.state.spec_of::<Self>(id));

        let (source, from) = from.unzip();
        let restored = source.zip(from.as_ref()).and_then(|(database, from)| {
            database.periods().into_iter().find(|(_, period)| *period == from.period)
        });
        let stated = restored.map(|(version, _)| version).or(body.version.as_deref());
        invalid.check(
            body.version.is_none() || body.version.as_deref() == stated,
            "version",
            "is that of the backup in a restore",
        );

        let sizes = source.map_or(DEFAULT_RESOURCES, |source| source.resources);
        let mut users = source.map(|source| source.users.clone()).unwrap_or_default();
        users.insert(name.clone(), password);

        let database = Self {
            engine,
            members: body.members.unwrap_or(3),
            resources: Resources {
                vcpus: body.vcpus.unwrap_or(sizes.vcpus),
                memory_mib: body.memory_mib.unwrap_or(sizes.memory_mib),
                disk_mib: body.storage_mib.unwrap_or(sizes.disk_mib),
            },
            durability: durability(body.durability),
            network,
            addresses: BTreeSet::new(),
            users: existing.map_or(users, |existing| existing.users.clone()),
            read_only_users: existing
                .or(source)
                .map(|known| known.read_only_users.clone())
                .unwrap_or_default(),
            schemas: source.map_or_else(|| [name].into(), |source| source.schemas.clone()),
            extensions: source.map(|source| source.extensions.clone()).unwrap_or_default(),
            restarts: 0,
            outside,
            secret: existing.map_or_else(|| Digest(rand::random()), |existing| existing.secret),
            full_after: Timestamp(0),
            from,
            version: invalid.take("version", upgrade::version(lookup.state, engine, stated))?,
            former_versions: Vec::new(),
            restored_at: Timestamp(0),
            main_schema: None,
            sort_orders: Default::default(),
            kept_moments: BTreeSet::new(),
            defaults: settings::defaults(lookup.state, engine, source),
            locale: invalid.take("locale", settings::locale(body.locale.as_deref(), source))?,
            settings: source.map(|source| source.settings.clone()).unwrap_or_default(),
            encryption: match body.encrypted.unwrap_or(lookup.state.keys.is_enabled()) {
                true => Encryption::FromCreation,
                false => Encryption::Off,
            },
        };

        settings::check_memory(&database, invalid);
        Some(Spec::Database(database))
    }
}

pub(crate) async fn connect(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::DatabaseConnectQuery>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Answer {
    let database = call.find_resource(Kind::Database, &name, query.project.as_deref())?;
    call.may(Action::ResourceManage, scope(database.project))?;
    scp_operations::restore::sessions::may_connect(&call, database.key())?;

    let admitted = console::place(&call, upgrade)?;
    let subject = Subject::Resource(database.key());
    let is_import = query.import;
    call.look(if is_import { Access::DatabaseImport } else { Access::DatabaseConnection }, subject).await?;
    let connection = call.cluster().connect_database(database.id).await?;
    let connection = if is_import { watched(call.clone(), subject, connection) } else { connection };
    Ok(console::relayed(&call, connection, admitted))
}

pub async fn authority(call: Call, Path(name): Path<String>, Params(query): Params<v1::OneQuery>) -> Answer {
    call.find_resource(Kind::Database, &name, query.project.as_deref())?;
    let pem = call.cluster().database_authority()?;
    Ok(call.stamp(([(header::CONTENT_TYPE, "application/x-pem-file")], pem).into_response()))
}

/// Finds a node that is up and has a confirmed member that is still starting, if the database has a primary.
fn starting_replica<'a>(state: &'a State, status: &DatabaseStatus) -> Option<&'a Node> {
    status.primary?;
    let starting = status
        .members
        .iter()
        .filter(|(_, member)| member.is_confirmed && member.phase == MemberPhase::Starting);
    starting.filter_map(|(node, _)| state.nodes.get(node)).find(|node| node.is_up())
}

pub(crate) async fn switchover(
    mut call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }

    let database = call.find_resource(Kind::Database, &name, query.project.as_deref())?;
    call.may(Action::ResourceManage, scope(database.project))?;

    let id = database.id;
    let status = call.state.storage.databases.get(&id);

    // Refuse a switchover while a replica is starting: commits may be waiting for that replica, and the
    // switchover would close their sessions.
    if let Some(node) = status.and_then(|status| starting_replica(&call.state, status)) {
        let why = texts::replica_does_not_follow_yet(&node.profile.name);
        return Err(Problem::new(Code::WrongState, why)
            .remedy(scp_model::texts::repeat().colon(&format!("scpctl db switchover {id}"))));
    }

    if status.is_some_and(DatabaseStatus::has_unlogged_tables) {
        return Err(Problem::new(Code::WrongState, message::primary_has_unlogged_tables())
            .remedy(format!("See what their conversion waits for: scpctl db show {id}")));
    }

    let basis = status.map_or(0, |status| status.revision);
    call.commit(Command::ReplacePrimary(ReplacePrimary { database: id, is_planned: true, basis })).await?;
    call.no_content()
}

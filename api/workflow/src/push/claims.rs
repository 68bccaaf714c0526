//! A name is not a claim: decides what a push does where a share or database has a name that it would create.
//!
//! | the object of that name | the push |
//! |---|---|
//! | belongs to this application, or was created for it by a push that did not finish | uses it |
//! | is a share that another application uses, or a plain volume | creates `NAME-2` |
//! | is any other | needs [`AppPush::take_over`] |

use std::collections::BTreeMap;

use scp_client::{
    client::collect,
    v1::{self, Database, LastApp, Resource, ResourceKind, Volume},
};
use scp_formats::push::{Owner, is_numbered, numbered};
use scp_model::{Text, texts as terms};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::AppPush;
use crate::{Error, Exit, Host, Result, texts};

/// The label of a share or database whose application does not exist yet. Its value is the application's name.
/// An operation needs none, because it deletes what it has created when it fails.
const UNFINISHED_LABEL: &str = "scp-push";
const TAKE_OVER_REMEDY: &str =
    "add --take-over to use that data, or --take-over=false to leave it and start empty";

/// The application that a push expects under its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExpectedApp {
    /// No application has the name.
    New,
    /// The application with this id has it.
    Existing(String),
}

impl ExpectedApp {
    /// Checks the application that has the name now.
    pub fn check(&self, name: &str, found: Option<&Resource<v1::App>>) -> std::result::Result<(), Text> {
        match self {
            Self::New if found.is_some() => Err(texts::application_exists_already(&name)),
            Self::Existing(id) if found.is_none_or(|app| app.id != *id) => {
                Err(texts::application_is_not_expected_one(&name))
            }
            Self::New | Self::Existing(_) => Ok(()),
        }
    }
}

/// A volume or database of the project.
struct Existing {
    id: String,
    name: String,
    last_app: Option<LastApp>,
    /// The ids of the applications that use a share.
    users: Vec<String>,
    /// The name of the application for which an unfinished push has created it.
    created_for: Option<String>,
    can_be_taken: bool,
}

/// The volumes and databases of the project into which an application is pushed.
pub struct ProjectData {
    volumes: Vec<Existing>,
    databases: Vec<Existing>,
}

/// A push with the names that it really uses.
pub struct Claimed {
    pub push: AppPush,
    /// The name of the application's own share.
    pub own_share: String,
}

/// A push would take over a share or a database, and its user has not decided that. The text describes the objects.
#[derive(Debug, PartialEq, Eq)]
pub struct TakeOver(pub String);

impl From<TakeOver> for Error {
    fn from(take_over: TakeOver) -> Self {
        Self::new(Exit::Refused, "name_taken", take_over.0).remedy(TAKE_OVER_REMEDY)
    }
}

/// Returns a warning if a change has left an application with an access rule that it neither had nor was given.
pub fn inherited_rule_warning(
    before: Option<&v1::App>,
    change: &v1::AppChange,
    after: &Resource<v1::App>,
) -> Option<String> {
    let was_public = before.is_none_or(|before| before.staff_only.is_none());
    let is_stated = change.staff_only.as_ref().is_some_and(|stated| stated.restricts_after(None));
    if !was_public || is_stated || after.spec.staff_only.is_none() {
        return None;
    }

    let name = &after.name;
    let command = format!("scpctl app set {name} --no-staff-only");
    Some(terms::warning_text(&texts::app_inherits_staff_rule(name)).colon(&command).into())
}

/// Whether a push was refused only because it lacks [`AppPush::take_over`].
pub fn asks_for_take_over(error: &Error) -> bool {
    error.remedy.as_deref() == Some(TAKE_OVER_REMEDY)
}

impl Existing {
    fn new<T>(resource: &Resource<T>, last_app: Option<LastApp>) -> Self {
        let created_for = resource.labels.get(UNFINISHED_LABEL).cloned();
        let id = resource.id.clone();
        let name = resource.name.clone();
        Self { id, name, last_app, users: Vec::new(), created_for, can_be_taken: true }
    }

    fn belongs_to(&self, name: &str, app: Option<&Resource<v1::App>>) -> bool {
        let is_user = |app: &Resource<v1::App>| {
            self.last_app.as_ref().is_some_and(|last| last.id == app.id)
                || self.users.contains(&app.id)
                || app.spec.databases.iter().any(|bound| bound.database.id == self.id)
        };
        let is_of_unfinished_push = self.last_app.is_none() && self.created_for.as_deref() == Some(name);
        app.is_some_and(is_user) || is_of_unfinished_push
    }

    fn describe(&self, kind: &str) -> String {
        let name = &self.name;
        match &self.last_app {
            Some(LastApp { name: app, .. }) => texts::namesake_of_other_app(&kind, &name, &app).into(),
            None => texts::namesake_not_created_for_app(&kind, &name).into(),
        }
    }
}

impl ProjectData {
    pub fn new(volumes: &[Resource<Volume>], databases: &[Resource<Database>]) -> Self {
        let volume = |volume: &Resource<Volume>| {
            let share = volume.spec.share.as_ref();
            Existing {
                users: share.iter().flat_map(|share| &share.apps).map(|app| app.id.clone()).collect(),
                can_be_taken: share.is_some_and(|share| share.apps.is_empty()),
                ..Existing::new(volume, share.and_then(|share| share.last_app.clone()))
            }
        };

        let database =
            |database: &Resource<Database>| Existing::new(database, database.spec.last_app.clone());
        Self {
            volumes: volumes.iter().map(volume).collect(),
            databases: databases.iter().map(database).collect(),
        }
    }

    /// Reads the data that a push of the application `name` may meet.
    pub(super) async fn fetch(name: &str, project: Option<&str>, host: &dyn Host) -> Result<Self> {
        let client = host.client().await?;
        let query = v1::ListQuery { project: project.map(Into::into), ..v1::ListQuery::default() };
        let volumes: Vec<Resource<Volume>> =
            collect(query.clone(), |query| client.list_resources(query)).await?;
        let databases: Vec<Resource<Database>> = collect(query, |query| client.list_resources(query)).await?;

        let mut data = Self::new(&volumes, &databases);
        for existing in data.volumes.iter_mut().chain(&mut data.databases) {
            if host.has_created(&existing.id) {
                existing.created_for = Some(name.into());
            }
        }
        Ok(data)
    }
}

/// Returns an existing application as the owner of a share that it has used before, or that does not exist yet.
pub async fn share_owner<'a>(app: &'a Resource<v1::App>, host: &dyn Host) -> Result<Owner<'a>> {
    let mut owner = Owner::new(&app.name, Some(app), None, &app.spec.program);
    let data = ProjectData::fetch(&app.name, owner.project.as_deref(), host).await?;
    let mut names =
        Names { app_name: &app.name, app: Some(app), take_over: Some(false), namesakes: Vec::new() };
    owner.share = names.choose("share", &owner.share, &data.volumes);
    Ok(owner)
}

/// Chooses the names of an application's shares and databases.
struct Names<'a> {
    app_name: &'a str,
    app: Option<&'a Resource<v1::App>>,
    take_over: Option<bool>,
    /// Describes each object that is taken over.
    namesakes: Vec<String>,
}

impl Names<'_> {
    fn choose(&mut self, kind: &str, wanted: &str, objects: &[Existing]) -> String {
        let own = objects.iter().filter(|existing| existing.belongs_to(self.app_name, self.app));
        let own = own.filter(|own| own.name == wanted || is_numbered(&own.name, wanted));
        // Prefer the wanted name to a numbered one.
        if let Some(own) = own.min_by_key(|own| own.name != wanted) {
            return own.name.clone();
        }

        let find = |name: &str| objects.iter().find(|existing| existing.name == name);
        let Some(namesake) = find(wanted) else { return wanted.into() };
        if namesake.can_be_taken && self.take_over != Some(false) {
            self.namesakes.push(namesake.describe(kind));
            return wanted.into();
        }
        let mut names = (2..=objects.len() + 1).map(|number| numbered(wanted, number));
        names.find(|name| find(name).is_none()).expect("there are more names than other objects")
    }
}

impl AppPush {
    /// Settles which shares and databases the push uses. `app` is the application, if it exists.
    pub fn claim(
        &self,
        app: Option<&Resource<v1::App>>,
        data: &ProjectData,
    ) -> std::result::Result<Claimed, TakeOver> {
        let mut push = self.clone();
        let mut names = Names { app_name: &self.name, app, take_over: self.take_over, namesakes: Vec::new() };

        let program = self.change.program.clone().unwrap_or_default();
        let mut own_share = Owner::new(&self.name, app, None, &program).own_share();
        let wants_own_share = push.shares.remove(&own_share);
        if wants_own_share {
            let chosen = names.choose("share", &own_share, &data.volumes);
            let mounted = push.change.mounts.iter_mut().flatten().map(|mount| &mut mount.share);
            for share in mounted.chain(&mut push.change.persistent_share).filter(|share| **share == own_share)
            {
                share.clone_from(&chosen);
            }
            push.shares.insert(chosen.clone());
            own_share = chosen;
        }
        // A database without an engine is one that the user has named because it exists.
        for database in push.databases.iter_mut().filter(|database| database.engine.is_some()) {
            database.name = names.choose("database", &database.name, &data.databases);
        }

        if !names.namesakes.is_empty() && self.take_over.is_none() {
            return Err(TakeOver(names.namesakes.join("; ")));
        }
        Ok(Claimed { push, own_share })
    }
}

/// Marks a share or database that a push has just created, so that the push can be repeated after a failure.
pub(super) async fn mark_unfinished<T: ResourceKind>(id: &str, app: &str, host: &dyn Host) -> Result<()> {
    if host.attempt().is_none() { set_label(T::PATH, id, Some(app), host).await } else { Ok(()) }
}

/// Removes the marks of [`mark_unfinished`], once the application uses the objects.
pub(super) async fn mark_finished(push: &AppPush, host: &dyn Host) -> Result<()> {
    let data = ProjectData::fetch(&push.name, push.project.as_deref(), host).await?;
    for (collection, objects) in [(Volume::PATH, data.volumes), (Database::PATH, data.databases)] {
        for Existing { id, created_for, .. } in objects {
            if created_for.as_ref() == Some(&push.name) && !host.has_created(&id) {
                set_label(collection, &id, None, host).await?;
            }
        }
    }

    Ok(())
}

async fn set_label(collection: &str, id: &str, app: Option<&str>, host: &dyn Host) -> Result<()> {
    let labels = BTreeMap::from([(UNFINISHED_LABEL.to_owned(), app.map(Into::into))]);
    host.client().await?.label::<serde_json::Value>(collection, id, None, &labels).await?;
    Ok(())
}

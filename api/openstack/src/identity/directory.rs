//! Keystone's collections in the [directory](scp_model::tenancy::directory). Some also list the platform's own, immutable objects.

use axum::{
    Router,
    http::StatusCode,
    routing::{MethodRouter, get},
};
use scp_api_core::authorize::{Action, Scope};
use scp_client::problem::Code;
use scp_model::{
    Command,
    command::ChangeDirectory,
    tenancy::directory::{DEFAULT_DOMAIN, Entry, EntryKey, EntryKind, HOME_REGION, Region},
};
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::{catalog, check_name, check_no_options, domains, finish_lookup, links, roles::Role, s3};
use crate::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, created, empty, hex, input, merged, ok};

/// Maximum attempts to change an entry. Each conflict means that a concurrent change has succeeded, so retries make progress.
const ATTEMPTS_MAX: usize = 16;

type Fields = Map<String, Value>;

#[derive(Clone, Copy)]
pub(super) struct Collection {
    kind: EntryKind,
    plural: &'static str,
    filters: &'static [&'static str],
}

const REGIONS: Collection =
    Collection { kind: EntryKind::Region, plural: "regions", filters: &["parent_region_id"] };
pub(super) const ROLES: Collection =
    Collection { kind: EntryKind::Role, plural: "roles", filters: &["name", "domain_id"] };
pub(super) const GROUPS: Collection =
    Collection { kind: EntryKind::Group, plural: "groups", filters: &["name", "domain_id"] };
const COLLECTIONS: [Collection; 8] = [
    REGIONS,
    ROLES,
    GROUPS,
    Collection { kind: EntryKind::Domain, plural: "domains", filters: &["name", "enabled"] },
    Collection { kind: EntryKind::Service, plural: "services", filters: &["type", "name"] },
    Collection {
        kind: EntryKind::Endpoint,
        plural: "endpoints",
        filters: &["service_id", "interface", "region_id"],
    },
    Collection { kind: EntryKind::Policy, plural: "policies", filters: &["type"] },
    Collection { kind: EntryKind::Credential, plural: "credentials", filters: &["type", "user_id"] },
];

pub(super) fn routes() -> Router<Cloud> {
    COLLECTIONS.into_iter().fold(Router::new(), |router, collection| {
        let all = get(move |os: Os, query: Query| async move { collection.list(&os, query, |_| true) })
            .post(move |os: Os, body: Envelope| collection.create(os, None, body));
        let mut one: MethodRouter<Cloud> =
            get(move |os: Os, Id(id): Id, query: Query| async move { collection.show(&os, &id, query) })
                .patch(move |os: Os, Id(id): Id, body: Envelope| collection.update(os, id, body))
                .delete(move |os: Os, Id(id): Id| collection.delete(os, id));
        if collection.kind == EntryKind::Region {
            one = one.put(move |os: Os, Id(id): Id, body: Envelope| collection.create(os, Some(id), body));
        }

        router
            .route(&format!("/{}", collection.plural), all)
            .route(&format!("/{}/{{{}}}", collection.plural, collection.kind.word()), one)
    })
}

/// Stores or deletes an entry that is computed from the state. After a concurrent change, it is computed again.
pub(super) async fn store(
    os: &mut Os,
    key: &EntryKey,
    entry: impl Fn(&Os) -> Result<Option<Entry>>,
) -> Result<()> {
    os.may(Action::UserManage, Scope::City)?;
    let mut attempt = 1;
    loop {
        let version = os.state.tenancy.directory.get(key).map(|entry| entry.version);
        let change = ChangeDirectory { key: key.clone(), version, entry: entry(os)? };
        match os.commit(Command::ChangeDirectory(Box::new(change)), None).await {
            Err(fault) if fault.is(Code::Changed) && attempt < ATTEMPTS_MAX => attempt += 1,
            result => return result,
        }
        os.refresh().await?;
    }
}

/// Returns the entry, with its `blob` decrypted if it is a credential. A server that lacks the city's secret
/// leaves the blob encrypted, so that an update preserves it.
pub(super) fn opened(os: &Os, entry: &Entry) -> Entry {
    let Entry::Credential(credential) = entry else { return entry.clone() };
    os.opened(scp_model::encryption::secret::key_of_user(credential.user_id), entry)
        .unwrap_or_else(|_| entry.clone())
}

fn fields_of(os: &Os, entry: &Entry) -> Value {
    json!(opened(os, entry))[entry.kind().word()].take()
}

impl Collection {
    /// The views of the platform's own, immutable objects.
    fn built_in_views(self, os: &Os) -> Vec<Value> {
        match self.kind {
            EntryKind::Domain => vec![domains::default_view(&os.state)],
            EntryKind::Region => {
                vec![json!({ "id": HOME_REGION, "description": "", "parent_region_id": null })]
            }
            EntryKind::Service => catalog::own_services(),
            EntryKind::Endpoint => catalog::own_endpoints(&os.origin),
            EntryKind::Role => Role::ALL.map(Role::view).into(),
            _ => Vec::new(),
        }
    }

    /// Adds the computed fields to an entry's view.
    fn completed(self, os: &Os, mut view: Value) -> Value {
        view["links"] = links(os, self.plural, view["id"].as_str().unwrap_or_default());
        let more = match self.kind {
            EntryKind::Domain => json!({ "tags": [], "options": {} }),
            EntryKind::Role => json!({ "domain_id": null, "options": {} }),
            EntryKind::Endpoint => json!({ "region": view["region_id"] }),
            _ => Value::Null,
        };
        merged(view, more)
    }

    pub(super) fn view(self, os: &Os, id: &str, entry: &Entry) -> Value {
        let mut view = merged(fields_of(os, entry), json!({ "id": id }));
        if let Entry::Credential(credential) = entry {
            view["user_id"] = hex(credential.user_id.0).into();
            view["project_id"] = credential.project_id.map(|project| hex(project.0)).into();
            if os.state.is_entry_suspended(&self.kind.key(id)) {
                view["suspended"] = true.into();
            }
        }

        self.completed(os, view)
    }

    /// Returns the entries that the caller may see. Everybody sees regions and built-in objects. Auditors see
    /// all other entries except policies and credentials, which only administrators see.
    fn views(self, os: &Os, keep: impl Fn(&str) -> bool) -> Result<Vec<Value>> {
        match self.kind {
            EntryKind::Policy | EntryKind::Credential => os.may(Action::UserManage, Scope::City)?,
            EntryKind::Group => os.may(Action::UserRead, Scope::City)?,
            _ => {}
        }

        let sees_entries = self.kind == EntryKind::Region || os.allowed(Action::UserRead, Scope::City);
        let entries = os.state.entries(self.kind).filter(|(id, _)| sees_entries && keep(id));
        let own = self.built_in_views(os).into_iter().filter(|view| view["id"].as_str().is_some_and(&keep));
        let own = own.map(|view| self.completed(os, view));
        Ok(own.chain(entries.map(|(id, entry)| self.view(os, id, entry))).collect())
    }

    pub(super) fn list(self, os: &Os, query: Query, keep: impl Fn(&str) -> bool) -> Reply {
        os.list(self.plural, query, self.views(os, keep)?, self.filters)
    }

    fn view_by_id(self, os: &Os, id: &str) -> Result<Value> {
        self.views(os, |other| other == id)?.pop().ok_or_else(|| Fault::not_found(self.kind.word(), id))
    }

    fn show(self, os: &Os, id: &str, query: Query) -> Reply {
        let view = self.view_by_id(os, id)?;
        finish_lookup(query, &view)?;
        ok(&json!({ (self.kind.word()): view }))
    }

    /// Finds a mutable entry, without checking the caller's permission.
    pub(super) fn find<'a>(self, os: &'a Os, id: &str) -> Result<&'a Entry> {
        let word = self.kind.word();
        if self.built_in_views(os).iter().any(|view| view["id"] == id) {
            return Err(Fault::forbidden(format!(
                "The {word} {id} is the platform's own, and is immutable."
            )));
        }
        os.state.entry(&self.kind.key(id)).ok_or_else(|| Fault::not_found(word, id))
    }

    /// Extracts a request's fields, dropping those that only state a fixed value, such as a domain's empty `tags`.
    fn given(self, body: Envelope) -> Result<Fields> {
        let mut fields: Fields = body.open(self.kind.word())?;
        if matches!(self.kind, EntryKind::Domain | EntryKind::Role) {
            let options: Option<Fields> =
                input::typed("options", fields.remove("options").unwrap_or_default())?;
            check_no_options(options.as_ref())?;
        }

        fields.retain(|key, value| match (self.kind, key.as_str()) {
            (EntryKind::Domain, "tags") => *value != json!([]),
            (EntryKind::Role, "domain_id") => !value.is_null(),
            _ => true,
        });

        for (key, value) in fields.iter().filter(|(key, _)| !matches!(key.as_str(), "blob" | "url")) {
            if let Some(text) = value.as_str() {
                input::check_length(key, text)?;
            }
        }

        Ok(fields)
    }

    fn defaults(self) -> Value {
        match self.kind {
            EntryKind::Domain | EntryKind::Service => json!({ "description": "", "enabled": true }),
            EntryKind::Endpoint => json!({ "enabled": true }),
            EntryKind::Group => json!({ "description": "", "domain_id": DEFAULT_DOMAIN }),
            EntryKind::Region => json!({ "description": "" }),
            _ => json!({}),
        }
    }

    /// Builds an entry from `base`, overridden by the given fields.
    fn entry(self, os: &Os, id: &str, base: Value, given: &Fields) -> Result<Entry> {
        let mut fields = given.clone();
        if fields.remove("id").is_some_and(|given| given != id) {
            return Err(Fault::bad_request("Invalid input for id: it cannot be chosen or changed."));
        }

        if self.kind == EntryKind::Endpoint
            && let Some(region) = fields.remove("region")
            && *fields.entry("region_id").or_insert_with(|| region.clone()) != region
        {
            return Err(Fault::bad_request("Invalid input for region: it differs from region_id."));
        }

        let entry = input::typed("body", json!({ (self.kind.word()): merged(base, fields.into()) }))?;
        check(os, id, &entry)?;
        Ok(entry)
    }

    /// Creates or updates an entry. As in Keystone, a missing region is created if an endpoint names it in
    /// `region`, but not if it uses `region_id`.
    async fn write(
        self,
        os: &mut Os,
        id: &str,
        given: &Fields,
        base: impl Fn(&Os) -> Result<Value>,
    ) -> Result<Value> {
        let entry = |os: &Os| self.entry(os, id, base(os)?, given).map(Some);
        entry(os)?;

        if let Some(region) = given.get("region").and_then(Value::as_str)
            && REGIONS.view_by_id(os, region).is_err()
        {
            let key = EntryKind::Region.key(region);
            let new = Entry::Region(Region { description: Some(String::new()), parent_region_id: None });
            store(os, &key, |os| Ok(Some(os.state.entry(&key).unwrap_or(&new).clone()))).await?;
        }

        store(os, &self.kind.key(id), entry).await?;
        Ok(json!({ (self.kind.word()): self.view_by_id(os, id)? }))
    }

    async fn create(self, mut os: Os, id: Option<String>, body: Envelope) -> Reply {
        os.may(Action::UserManage, Scope::City)?;
        let mut given = self.given(body)?;
        given.retain(|_, value| !value.is_null());

        let chosen =
            if self.kind == EntryKind::Region { given.get("id").and_then(Value::as_str) } else { None };
        let id = id.or(chosen.map(str::to_owned)).unwrap_or_else(|| hex(Uuid::now_v7()));
        let base = |os: &Os| match self.view_by_id(os, &id) {
            Ok(_) => Err(Fault::conflict(format!("{} exists.", self.kind.key(&id)))),
            Err(_) => Ok(self.defaults()),
        };
        created(&self.write(&mut os, &id, &given, base).await?)
    }

    async fn update(self, mut os: Os, id: String, body: Envelope) -> Reply {
        os.may(Action::UserManage, Scope::City)?;
        let given = self.given(body)?;
        let base = |os: &Os| self.find(os, &id).map(|entry| fields_of(os, entry));
        ok(&self.write(&mut os, &id, &given, base).await?)
    }

    async fn delete(self, mut os: Os, id: String) -> Reply {
        store(&mut os, &self.kind.key(&id), |os| match self.find(os, &id)? {
            Entry::Domain(domain) if domain.enabled => {
                Err(Fault::forbidden("An enabled domain cannot be deleted. Disable it first."))
            }
            _ => Ok(None),
        })
        .await?;
        empty(StatusCode::NO_CONTENT)
    }
}

/// Validates an entry by the rules of its kind. The state checks references, unique names and sizes.
fn check(os: &Os, id: &str, entry: &Entry) -> Result<()> {
    match entry {
        Entry::Domain(domain) => domains::check(&os.state, id, domain),
        Entry::Role(role) => check_name("role", &role.name, Role::ALL.into_iter().map(|role| role.name())),
        Entry::Group(group) => {
            check_name("group", &group.name, std::iter::empty())?;
            match os.state.entry(&EntryKind::Group.key(id)) {
                Some(Entry::Group(before)) => {
                    domains::check_unchanged(Some(&group.domain_id), &before.domain_id)
                }
                _ => domains::check_exists(&os.state, &group.domain_id),
            }
        }
        Entry::Service(service) => catalog::check_service(service),
        Entry::Endpoint(endpoint) => catalog::check_endpoint(endpoint),
        Entry::Credential(credential) => match credential.r#type.as_str() {
            s3::TYPE => s3::check(credential),
            "totp" => Err(Fault::bad_request(
                "A credential of the type totp is not supported by this cloud. The user runs: scpctl user totp secret",
            )),
            _ => Ok(()),
        },
        Entry::Region(_) | Entry::Policy(_) | Entry::Membership(_) | Entry::Assignment(_) => Ok(()),
    }
}

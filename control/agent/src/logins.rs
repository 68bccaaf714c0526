//! The login policies that a node's database proxy applies to the instances on that node.

use std::collections::BTreeMap;

use scp_model::{
    Epoch, Name, NodeId, ResourceId,
    app::{
        logins::{LoginCheck, LoginPolicy},
        status::{Instance, Job},
    },
    database::Database,
};
use scp_state::{State, apps::AppRecord};

/// The application's instances on a node that can connect to its databases.
pub fn clients(app: AppRecord<'_>, me: NodeId) -> impl Iterator<Item = (Epoch, &Instance)> {
    let instances = app.status.instances.iter().map(|(epoch, instance)| (*epoch, instance));
    instances.filter(move |(_, instance)| instance.node == me && instance.job != Job::Stage)
}

/// The policies by database, and by the user of the binding.
///
/// A node gets those of all applications, because an instance still finishes its requests after it has left the state.
pub(crate) fn policies(state: &State, me: NodeId) -> BTreeMap<ResourceId, BTreeMap<Name, LoginPolicy>> {
    let mut policies: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for app in state.apps() {
        let status = &app.status.logins;
        let is_scanned = clients(app, me).all(|(_, instance)| status.scans.contains_key(&instance.release));

        // The application's template is last, so that its setting also applies to older instances.
        let templates = app.active_templates().chain([&app.spec.template]);
        for (engine, binding) in templates.flat_map(|template| &template.databases) {
            let Some(database) = state.spec_of::<Database>(binding.database) else { continue };
            let check = match app.login_check(*engine, binding) {
                None => continue,
                // Before the first search, every login would be reported as unknown.
                Some(LoginCheck::Observed) if status.scans.is_empty() => LoginCheck::Any,
                Some(check) => check,
            };

            // A name that leads to the bound database keeps leading there, also if a user has created a database of that name.
            let accepted = app.accepted_logins();
            let members = state.storage.databases.get(&binding.database);
            let created = members.into_iter().flat_map(|members| members.created_schemas());
            let created = created.filter(|name| !accepted.names.contains(name.as_str()));
            let schemas = database.schemas.iter().chain(created).cloned().collect();

            let policy = LoginPolicy {
                app: app.resource.id,
                check,
                accepted,
                unknown: status.unknown.values().map(|unknown| unknown.attempt.clone()).collect(),
                is_scanned,
                schemas,
            };
            policies.entry(binding.database).or_default().insert(binding.user.clone(), policy);
        }
    }
    policies
}

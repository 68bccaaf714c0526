//! Changes of an application's services, and their present state.

use std::{collections::BTreeMap, time::Duration};

use scp_api_core::{call::Call, invalid::Invalid};
use scp_backend::requests::{GetAppServices, GetReplacedFiles};
use scp_model::{
    Level, Name,
    app::{
        InstanceKey, Template,
        service::{Service, ServiceFact, WEB},
    },
};
use scp_state::apps::AppRecord;

use crate::{v1, view};

/// Timeout for fetching the services' status from their node, so that an application is shown promptly even
/// if that node is failing.
const FACTS_TIMEOUT: Duration = Duration::from_secs(1);

/// Carries settings over to a new program: services keep their memory limits, and the variables of removed
/// services are deleted.
pub(super) fn inherit(template: &mut Template, before: &BTreeMap<Name, Service>) {
    let Template { program, env, .. } = template;
    for (name, service) in &mut program.services {
        service.memory_mib = service.memory_mib.or_else(|| before.get(name)?.memory_mib);
    }
    env.retain(|name, _| name.split_once('/').is_none_or(|(service, _)| program.has_service(service)));
}

pub(super) fn resize(template: &mut Template, body: &v1::AppChange, invalid: &mut Invalid) {
    for (name, mib) in &body.service_memory_mib {
        let is_own_process = name == WEB && !template.program.is_composed();
        let is_known = is_own_process || template.program.has_service(name);
        invalid.check(is_known, "service_memory_mib", format!("there is no service {name}"));

        for (other, service) in &mut template.program.services {
            if other.as_str() == name {
                service.memory_mib = Some(*mib);
            } else if is_own_process {
                service.memory_mib.get_or_insert(template.memory_mib);
            }
        }

        if is_own_process {
            template.memory_mib = *mib;
        }
    }
}

/// Fetches the facts of the services. Empty if the instance's node does not respond.
pub(super) async fn facts(call: &Call, app: AppRecord<'_>) -> Vec<ServiceFact> {
    let Some((epoch, instance)) = view::instance_of_services(app) else { return Vec::new() };
    if !call.state.nodes.get(&instance.node).is_some_and(|node| node.is_up()) {
        return Vec::new();
    }
    let request = GetAppServices { key: InstanceKey { app: app.resource.id, epoch } };
    call.cluster().call(instance.node, request, FACTS_TIMEOUT).await.unwrap_or_default()
}

/// Fetches the number of replaced files of the package. It is 0 during a rollout, and if the instance's node does not respond.
pub(super) async fn replaced_files(call: &Call, app: AppRecord<'_>) -> u64 {
    let Some((epoch, instance)) = view::instance_of_services(app) else { return 0 };
    let is_up = call.state.nodes.get(&instance.node).is_some_and(|node| node.is_up());
    let is_counted = app.spec.template.persistence.is_some() && call.state.level >= Level::FIFTH;
    if !is_up || !is_counted || app.status.next.is_some() {
        return 0;
    }

    let request = GetReplacedFiles { key: InstanceKey { app: app.resource.id, epoch } };
    call.cluster().call(instance.node, request, FACTS_TIMEOUT).await.unwrap_or_default()
}

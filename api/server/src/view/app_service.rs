//! The services of an application.

use scp_model::{
    Epoch,
    app::{
        service::{ServiceFact, log_source},
        status::Instance,
    },
};
use scp_state::apps::AppRecord;

use crate::v1;

/// The instance that runs the services.
pub(crate) fn instance_of_services(app: AppRecord<'_>) -> Option<(Epoch, &Instance)> {
    app.status
        .instances
        .iter()
        .rfind(|(_, instance)| instance.is_web())
        .map(|(epoch, instance)| (*epoch, instance))
}

/// Builds the status of each service. `facts` are from the node of the instance that runs them.
pub(crate) fn app_services(app: AppRecord<'_>, facts: &[ServiceFact]) -> Vec<v1::AppServiceStatus> {
    let release =
        instance_of_services(app).and_then(|(_, instance)| app.status.releases.get(&instance.release));
    let template = release.map_or(&app.spec.template, |release| &release.template);
    let unreported = if release.is_some() { "unknown" } else { "stopped" };
    let all = template.program.all_services().into_iter().map(|(name, service)| {
        let fact = facts.iter().find(|fact| fact.name == name);
        v1::AppServiceStatus {
            name: name.to_string(),
            phase: fact.map_or(unreported, |fact| fact.phase.word()).into(),
            message: fact.and_then(|fact| fact.message.clone()),
            restarts: fact.map_or(0, |fact| fact.restarts),
            image: fact.and_then(|fact| fact.image.clone()).or(service.image),
            memory_mib: service.memory_mib.unwrap_or(template.memory_mib),
            memory_used_mib: fact.and_then(|fact| fact.memory_used_mib),
            log_source: log_source(name.as_str()),
        }
    });

    all.collect()
}

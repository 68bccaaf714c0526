//! The routes and published ports that lead to an application's services.

use scp_model::{
    Text,
    site::ports::{ServicePort, range_text},
};
use scp_state::{State, apps::AppRecord, resources::published::PortHold};

use crate::{texts, v1};

fn reason(app: AppRecord<'_>, target: &ServicePort, hold: PortHold) -> Text {
    let name = &app.resource.name;
    match hold {
        PortHold::NoService => texts::port_held_no_service(&target.service),
        PortHold::OldInstance => texts::port_held_old_instance().colon(&format!("scpctl app restart {name}")),
        PortHold::Quiet => texts::port_held_quiet().colon(&format!("scpctl activate app {name}")),
        PortHold::Unconfirmed => texts::port_held_unconfirmed().colon(&format!("scpctl app confirm {name}")),
        PortHold::Guarded => texts::port_held_guarded(),
    }
}

pub(super) fn routes(app: AppRecord<'_>) -> Vec<v1::AppServiceRoute> {
    let routes = app.spec.site.service_routes.iter().map(|further| v1::AppServiceRoute {
        route: further.route.to_string(),
        target: further.target.to_string(),
        held: app.hold_of_route(&further.target).map(|hold| reason(app, &further.target, hold).into()),
    });
    routes.collect()
}

pub(super) fn ports(state: &State, app: AppRecord<'_>) -> Vec<v1::AppPort> {
    let ports = app.spec.site.ports.iter().map(|port| v1::AppPort {
        published: port.to_string(),
        port: port.first,
        target: format!(
            "{}:{}/{}",
            port.target.service,
            range_text(&port.target_numbers()),
            port.protocol.word()
        ),
        allow: port.sources.iter().map(ToString::to_string).collect(),
        held: state.hold_of_port(app, port).map(|hold| reason(app, &port.target, hold).into()),
    });
    ports.collect()
}

/// Names the routes and ports that are not served, unless the whole application waits for a person.
pub(super) fn warnings(state: &State, app: AppRecord<'_>) -> Vec<String> {
    let site = &app.spec.site;
    let routes = site
        .service_routes
        .iter()
        .map(|further| (further.route.to_string(), &further.target, app.hold_of_route(&further.target)));
    let ports = site.ports.iter().map(|port| (port.to_string(), &port.target, state.hold_of_port(app, port)));

    let mut warnings = Vec::new();
    for (address, target, hold) in routes.chain(ports) {
        if let Some(hold @ (PortHold::NoService | PortHold::OldInstance | PortHold::Guarded)) = hold {
            warnings.push(texts::port_not_served(&address).colon(&reason(app, target, hold)).into());
        }
    }
    warnings
}

//! Initialises the city and changes its settings.

mod authority;
mod keys;
mod secrets;
pub(super) mod time;

use scp_model::{
    EventKind, Name, Subject,
    command::{AdmitNode, CreateDepartment, CreateProject, InitCity, SetOvercommit, SettingsChange},
    message,
    settings::region::RegionSettings,
    tenancy::{City, CityRole, Quota},
    units::Overcommit,
};

use super::{
    Change, Effect, Verdict,
    check::{at_most, bytes_within, invalid},
    node::admit,
};
use crate::{
    State,
    limits::{CA_BYTES_MAX, INIT_FLAVORS_MAX},
};

impl Effect for InitCity {
    /// Creates the city atomically: a cheap copy of the previous state is restored if any part is refused.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        bytes_within("ca_certificate", self.ca_certificate.len(), CA_BYTES_MAX)?;
        bytes_within("ca_key_sealed", self.ca_key_sealed.len(), CA_BYTES_MAX)?;
        at_most("flavors at the beginning", self.flavors.len(), INIT_FLAVORS_MAX)?;
        if !self.admin.city_roles.contains(&CityRole::Admin) {
            return Err(invalid("admin.city_roles", "the first user is to be an admin"));
        }

        let before = change.state.clone();
        let verdict = create_city(self, change);
        if verdict.is_err() {
            *change.state = before;
            change.events.clear();
        }
        verdict
    }
}

fn create_city(init: &InitCity, change: &mut Change<'_>) -> Verdict {
    let default = Name::new("default").expect("`default` is a name");
    change.state.city = Some(City {
        id: init.city,
        name: init.name.clone(),
        country: init.country,
        ca_certificate: init.ca_certificate.clone(),
        ca_key_sealed: init.ca_key_sealed.clone(),
        created_at: change.now(),
        requires_join_approval: None,
        database_extensions: Default::default(),
        tunnel_encryption: Default::default(),
        former_authorities: Vec::new(),
        had_clear_secrets_until: None,
        providers: Default::default(),
        region: Default::default(),
    });
    change.event(Subject::City, None, EventKind::CityInitialised { name: init.name.clone() });

    let AdmitNode { node, public_key, profile, token: _, secret_digest: _ } = &init.node;
    admit::enrol(change, *node, *public_key, profile)?;
    CreateDepartment { id: init.department, name: default.clone() }.apply(change)?;

    CreateProject { id: init.project, department: init.department, name: default, quota: Quota::default() }
        .apply(change)?;
    init.admin.apply(change)?;
    init.flavors.iter().try_for_each(|flavor| flavor.apply(change))
}

impl Effect for SetOvercommit {
    /// A lower ratio can leave a node over its limit. Its VMs stay, and it gets no new ones.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Overcommit { vcpus_percent, memory_percent, disk_percent } = self.overcommit;
        let parts = [
            ("vcpus_percent", vcpus_percent),
            ("memory_percent", memory_percent),
            ("disk_percent", disk_percent),
        ];

        let range = Overcommit::PERCENT_RANGE;
        if let Some((field, percent)) = parts.into_iter().find(|(_, percent)| !range.contains(percent)) {
            let why = format!("{percent} is not within {} to {}", range.start(), range.end());
            return Err(invalid(field, why));
        }

        if change.state.overcommit != self.overcommit {
            change.state.overcommit = self.overcommit;
            change.event(Subject::City, None, EventKind::SettingsChanged);
        }

        Ok(())
    }
}

impl State {
    /// The city's time zone and locale.
    pub fn region(&self) -> RegionSettings {
        self.city.as_ref().map(|city| city.region.clone()).unwrap_or_default()
    }
}

impl Effect for SettingsChange {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        if let Some((field, value, range)) = self.values().find(|(_, value, range)| !range.contains(value)) {
            return Err(message::out_of_range(value, range.start(), range.end()).invalid(field));
        }

        let settings = self.applied_to(change.state.settings, change.now());
        let region_before = change.state.region();
        if let Some(city) = &mut change.state.city {
            city.region.change(self.time_zone.as_deref(), self.locale.as_deref());
        }

        let is_changed = change.state.settings != settings || change.state.region() != region_before;
        change.state.settings = settings;
        if is_changed {
            change.event(Subject::City, None, EventKind::SettingsChanged);
        }

        Ok(())
    }
}

//! The status's notes about quiet services. They are not warnings, because a copy is quiet by design.

use scp_model::{Subject, Text, resource::activity::activation_command};
use scp_state::{State, titled};

use super::{namesakes::Naming, status::Seen, warnings::WARNINGS_EACH};
use crate::texts;

pub(super) fn notes(state: &State, seen: &Seen) -> Vec<Text> {
    let projects = state.tenancy.projects.keys().copied();
    let visible = projects.filter(|project| seen.projects.as_ref().is_none_or(|own| own.contains(project)));
    let quiet: Vec<Subject> =
        visible.flat_map(|project| state.awaiting_activation(Subject::Project(project))).collect();

    let names = Naming::new(seen.service_names(), &seen.namesakes);
    let note = |service: &Subject| {
        let name = state.name_of(*service)?;
        let title = titled(service.kind(), &names.of(name, service.id()));
        let command = activation_command(*service, &names.argument(name, service.id()));
        Some(texts::service_is_quiet(&title).colon(&command))
    };

    let mut notes: Vec<Text> = quiet.iter().take(WARNINGS_EACH).filter_map(note).collect();
    if quiet.len() > WARNINGS_EACH {
        notes.push(texts::more_services_are_quiet(&(quiet.len() - WARNINGS_EACH)));
    }
    notes
}

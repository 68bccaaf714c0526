//! Gives restored data the class that its owner has raised since a move, or since a restore in place.
//!
//! Both give the data a new id, so neither the backup nor the original in the trash knows of a later change.

use scp_model::{ProjectId, Subject, backup::saved::SavedRecord, compliance::residency::DataClass};
use scp_state::State;

/// Raises the record's class to that of the resources in `project` which continue its data.
pub(super) fn follow_successors(state: &State, project: ProjectId, record: &mut SavedRecord) {
    let Subject::Resource(key) = record.subject else { return };

    for resource in state.resources_in(project, key.kind) {
        let has_moved = resource.moved_from.iter().any(|former| former.key == key);
        if has_moved || resource.tenures().any(|tenure| tenure.holder == key.id) {
            let present = state.residency.data_classes.get(&Subject::Resource(resource.key())).copied();
            record.class = stricter(record.class, present, state.class_of_project(project));
        }
    }
}

/// The more sensitive of two declarations. `None` stands for the class of the project.
fn stricter(
    saved: Option<DataClass>,
    present: Option<DataClass>,
    of_project: DataClass,
) -> Option<DataClass> {
    if present.unwrap_or(of_project) > saved.unwrap_or(of_project) { present } else { saved }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_declaration_raises_the_saved_class_and_never_lowers_it() {
        let public = Some(DataClass::Public);
        let personal = Some(DataClass::Personal);
        let cases = [
            (public, personal, personal),
            (public, None, None),
            (None, public, None),
            (personal, public, personal),
        ];
        for (saved, present, expected) in cases {
            assert_eq!(stricter(saved, present, DataClass::Personal), expected);
        }
    }
}

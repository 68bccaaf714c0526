//! Applies the commands for departments.

use scp_model::{
    EventKind, Name, Rejection, Subject,
    command::{CreateDepartment, DeleteDepartment},
    tenancy::Department,
    texts,
};

use crate::{
    NameScope, State,
    apply::{Change, Effect, Verdict, check::room_for},
    limits::DEPARTMENTS_MAX,
};

impl Effect for CreateDepartment {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::Department(self.id);
        if let Some(department) = change.state.tenancy.departments.get(&self.id) {
            let same = department.name == self.name;
            return if same { Ok(()) } else { Err(Rejection::IdTaken { subject }) };
        }
        change.state.name_is_free(NameScope::Departments, &self.name, "department")?;
        room_for("departments", change.state.tenancy.departments.len(), DEPARTMENTS_MAX)?;

        let id = self.id;
        let name = self.name.clone();
        let created_at = change.now();
        change.state.derived.names.insert((NameScope::Departments, name.clone()), subject);
        change.state.tenancy.departments.insert(id, Department { id, name: name.clone(), created_at });
        change.event(subject, None, EventKind::DepartmentCreated { name });
        Ok(())
    }
}

impl Effect for DeleteDepartment {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::Department(self.id);
        let Some(department) = change.state.tenancy.departments.get(&self.id) else {
            return Err(Rejection::NotFound { subject });
        };
        if let Some(project) = a_project_of(change.state, self) {
            return Err(Rejection::InUse { subject, by: texts::named_project(&project).into() });
        }

        let name = department.name.clone();
        change.state.derived.names.remove(&(NameScope::Departments, name));
        change.state.tenancy.departments.remove(&self.id);
        change.event(subject, None, EventKind::DepartmentDeleted);
        Ok(())
    }
}

fn a_project_of(state: &State, delete: &DeleteDepartment) -> Option<Name> {
    let project = state.tenancy.projects.values().find(|project| project.department == delete.id)?;
    Some(project.name.clone())
}

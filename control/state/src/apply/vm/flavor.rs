//! Applies the commands for flavors.

use scp_model::{
    EventKind, Rejection, Subject,
    command::{CreateFlavor, DeleteFlavor},
    vm::flavor::Flavor,
};

use crate::{
    NameScope,
    apply::{
        Change, Effect, Verdict,
        check::{resources_within_bounds, room_for},
    },
    limits::FLAVORS_MAX,
};

impl Effect for CreateFlavor {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::Flavor(self.id);
        if let Some(flavor) = change.state.compute.flavors.get(&self.id) {
            let same =
                is_as_asked(flavor, self) && change.state.compute.nesting.contains(&subject) == self.nesting;
            return if same { Ok(()) } else { Err(Rejection::IdTaken { subject }) };
        }
        resources_within_bounds(self.resources)?;
        change.state.name_is_free(NameScope::Flavors, &self.name, "flavor")?;
        room_for("flavors", change.state.compute.flavors.len(), FLAVORS_MAX)?;

        let id = self.id;
        let name = self.name.clone();
        let resources = self.resources;
        let created_at = change.now();
        change.state.derived.names.insert((NameScope::Flavors, name.clone()), subject);
        change.state.compute.flavors.insert(id, Flavor { id, name: name.clone(), resources, created_at });
        if self.nesting {
            change.state.compute.nesting.insert(subject);
        }
        change.event(subject, None, EventKind::FlavorCreated { name });
        Ok(())
    }
}

fn is_as_asked(flavor: &Flavor, asked: &CreateFlavor) -> bool {
    flavor.name == asked.name && flavor.resources == asked.resources
}

impl Effect for DeleteFlavor {
    /// A flavor can always be deleted, because VMs have copies of its values.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::Flavor(self.id);
        let Some(flavor) = change.state.compute.flavors.remove(&self.id) else {
            return Err(Rejection::NotFound { subject });
        };

        change.state.derived.names.remove(&(NameScope::Flavors, flavor.name));
        change.state.compute.nesting.remove(&subject);
        change.event(subject, None, EventKind::FlavorDeleted);
        Ok(())
    }
}

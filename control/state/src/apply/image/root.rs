//! Records a node's report about building a root file system, or checking it for updates.

use scp_model::{
    NodeId,
    command::CreateArchive,
    database::Database,
    image::Visibility,
    unit::root::{self, BuiltRoot, RootFailure, RootOutcome, RootSpec, Software},
};

use crate::{
    apply::{Change, check::clipped},
    limits::MESSAGE_BYTES_MAX,
};

impl Change<'_> {
    pub(in crate::apply) fn root_seen(&mut self, node: NodeId, root: &RootSpec, outcome: &RootOutcome) {
        let in_use = self.state.roots_in_use();
        let now = self.now();

        // The application that needed this root file system may have been deleted during the build.
        let is_wanted = in_use.contains(root) || root.packages.is_empty();
        if root.recipe().is_none() || !is_wanted {
            return;
        }

        let known = self.state.apps.roots.get(root).cloned().unwrap_or_default();
        let was_missing = self.state.root_archive(root).is_none();
        let failed = |why: &str| {
            let count = known.failure.as_ref().map_or(1, |failure| failure.count.saturating_add(1));
            let failure = RootFailure { count, at: now, why: clipped(why, MESSAGE_BYTES_MAX) };
            BuiltRoot { failure: Some(failure), ..known.clone() }
        };

        let current = |revision| BuiltRoot { revision, checked_at: now, failure: None };
        let entry = match outcome {
            RootOutcome::Unchanged => current(known.revision),
            RootOutcome::Failed(why) => failed(why),
            RootOutcome::Built { revision, content } => {
                let name = root.name.clone();
                let visibility = Visibility::Public;
                let content = content.clone();

                let id = revision.archive;
                let project = root::OWNER;
                match self.store_archive(&CreateArchive {
                    id,
                    project,
                    name,
                    visibility,
                    content,
                    held_by: node,
                }) {
                    Ok(()) => current(Some(*revision)),
                    Err(why) => failed(&why.to_string()),
                }
            }
        };
        self.state.apps.roots.insert(root.clone(), entry);

        // Only the records are removed here; the scheduler deletes their archives.
        let unused =
            self.state.apps.roots.keys().filter(|root| !root.packages.is_empty() && !in_use.contains(root));
        for root in unused.cloned().collect::<Vec<_>>() {
            self.state.apps.roots.remove(&root);
        }

        if was_missing && let Some(Software::Engine(engine)) = root.recipe().map(|recipe| recipe.software) {
            self.refresh_members(|database| database.engine == engine);
        }
    }

    /// Resends the desired state to the members of the affected databases, because it lists the engine
    /// versions that have a root file system.
    pub(in crate::apply) fn refresh_members(&mut self, is_affected: impl Fn(&Database) -> bool) {
        let ids = self.state.storage.databases.keys().copied();
        for id in ids.filter(|id| self.state.spec_of(*id).is_some_and(&is_affected)).collect::<Vec<_>>() {
            self.database(id, |_| ());
        }
    }
}

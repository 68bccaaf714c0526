//! The records of [operations](scp_model::operation), and where they may run.

use std::sync::Arc;

use imbl::OrdMap;
use scp_model::{
    NodeId, OperationId, ProjectId, ResourceId,
    image::Visibility,
    node::Node,
    operation::{Operation, OperationKind, OperationPhase, Work, Workflow},
};

use crate::{State, feasibility};

/// Running operations are stored separately from the history, because the scheduler and every node search
/// them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OperationTables {
    pub running: OrdMap<OperationId, Arc<Operation>>,
    pub ended: OrdMap<OperationId, Arc<Operation>>,
}

impl OperationTables {
    pub fn get(&self, id: OperationId) -> Option<&Arc<Operation>> {
        self.running.get(&id).or_else(|| self.ended.get(&id))
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Operation>> {
        self.running.values().chain(self.ended.values())
    }

    pub fn running_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Operation>> {
        self.running.values().filter(move |operation| operation.runner == node)
    }

    /// A running operation that conflicts with this work, if any.
    pub fn rival_of(&self, work: &Work) -> Option<&Arc<Operation>> {
        self.running.values().find(|operation| operation.work.conflicts_with(work))
    }

    /// The running operation that creates this database from the backups of another one.
    pub fn database_restore(&self, database: ResourceId) -> Option<&Arc<Operation>> {
        self.running
            .get(&OperationId(database.0))
            .filter(|operation| operation.work.is(OperationKind::DatabaseRestore))
    }

    /// The running download that has, or is about to create, this database as the copy for an export.
    pub(crate) fn download_of(&self, database: ResourceId) -> Option<&Arc<Operation>> {
        self.running
            .get(&OperationId(database.0))
            .filter(|operation| operation.work.is(OperationKind::ExportDownload))
    }

    /// Makes a database's restore irreversible, because the database now admits clients.
    pub(crate) fn publish_database_restore(&mut self, database: ResourceId) {
        if let Some(operation) = self.database_restore(database).cloned() {
            self.store(Operation { is_published: true, ..Operation::clone(&operation) });
        }
    }

    /// Stores a record in the table of its phase. Returns whether its id is new.
    pub(crate) fn store(&mut self, operation: Operation) -> bool {
        let id = operation.id;
        let is_new = self.running.remove(&id).or_else(|| self.ended.remove(&id)).is_none();
        let table =
            if operation.phase == OperationPhase::Running { &mut self.running } else { &mut self.ended };
        table.insert(id, Arc::new(operation));
        is_new
    }

    /// Forgets a project's operations: the records hold names, which must not outlast their project.
    pub(crate) fn forget_project(&mut self, project: ProjectId) {
        for table in [&mut self.running, &mut self.ended] {
            *table = table
                .clone()
                .into_iter()
                .filter(|(_, operation)| operation.work.project() != Some(project))
                .collect();
        }
    }
}

impl State {
    /// Whether the data rules let a node read the work's source and store its result, and the node reaches the work's backup target.
    pub fn may_run(&self, work: &Work, node: &Node) -> bool {
        if let Work::Workflow(Workflow { target: Some(target), .. }) = work
            && !self.backups.targets.get(target).is_some_and(|target| target.is_reached_by(node.id))
        {
            return false;
        }

        let visibility = match work {
            Work::CopyImage(copy) => copy.visibility,
            Work::SnapshotVm(_) | Work::Workflow(_) => Visibility::Private,
        };

        let project = work.project().or_else(|| self.project_of(work.subject()));
        project.and_then(|project| feasibility::ban_of_new_image(self, project, visibility, node)).is_none()
            && work.source().is_none_or(|source| self.forbids_transit(source, node, self.time).is_none())
    }
}

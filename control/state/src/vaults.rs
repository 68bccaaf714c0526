//! Decides what may go to a [vault](scp_model::backup::vault), and which node sends it.
//!
//! A project goes as a whole or not at all. Its settings count as its most sensitive data, and without them and its key none of its
//! volumes could be restored.

use scp_model::{
    Name, NodeId, ProjectId, ResourceId, Subject, Text, Timestamp,
    backup::{
        target::{BackupTarget, ChangeTarget, TargetChange, TargetLocation, TargetSetup},
        vault::{ChangeVault, Vault, VaultChange},
    },
    database::Database,
    node::Node,
    resource::Resource,
    texts,
    treaty::{Question, Treaty},
};

use crate::{State, apply::derived_id, residency::Part};

/// The id under which a node stores the backup files of a database that it has fetched from a vault.
pub fn fetched_id(database: ResourceId) -> ResourceId {
    derived_id(database.0, "backups from a vault")
}

impl State {
    /// The backup target that stores its backups in this partner city's vault, with the target's name.
    pub fn target_in(&self, partner: &Name) -> Option<(&Name, &BackupTarget)> {
        let location = TargetLocation::Partner { city: partner.clone() };
        self.backups.targets.iter().find(|(_, target)| target.access.location == location)
    }

    /// If a backup target's location is a partner city, returns that partner's name and vault.
    pub fn vault_at(&self, location: &TargetLocation) -> Option<(&Name, &Vault)> {
        let TargetLocation::Partner { city } = location else { return None };
        self.residency.vaults.get_key_value(city)
    }

    /// Translates a command that changes a vault into the equivalent change of the backup target in that partner city.
    pub(crate) fn target_change_of(&self, command: &ChangeVault) -> Option<ChangeTarget> {
        let (name, target) = self.target_in(&command.city)?;
        let change = match &command.change {
            VaultChange::Set(settings) => TargetChange::Change(TargetSetup {
                access: target.access.clone(),
                settings: settings.applied_to(&target.settings),
                tested_by: None,
            }),
            VaultChange::Remove => TargetChange::Remove,
            VaultChange::BackUp | VaultChange::Restore { .. } | VaultChange::Host { .. } => return None,
        };
        Some(ChangeTarget { target: name.clone(), change })
    }

    /// The treaty with a city, if it allows backups now; otherwise the reason.
    pub fn vault_treaty(&self, city: &Name, now: Timestamp) -> Result<(&Resource, &Treaty), Text> {
        let Some((resource, treaty)) = self.each::<Treaty>().find(|(resource, _)| resource.name == *city)
        else {
            return Err(format!("there is no treaty with {city}").into());
        };
        if !treaty.questions.contains(&Question::Backups) {
            return Err(texts::treaty_with_does_not_allow(&city));
        }
        if !treaty.is_in_force(now) {
            return Err(texts::treaty_with_suspended_or_has(&city));
        }
        Ok((resource, treaty))
    }

    /// Why a volume, a database or a project's settings may not go to a vault now; `None` if they may.
    pub fn bars_from_vault(&self, partner: &Name, subject: Subject, now: Timestamp) -> Option<String> {
        let Some(vault) = self.residency.vaults.get(partner) else {
            return Some(format!("there is no vault in {partner}"));
        };

        let treaty = match self.vault_treaty(partner, now) {
            Ok((_, treaty)) => treaty,
            Err(why) => return Some(why.into()),
        };

        if subject == Subject::City {
            return None;
        }
        let Some(project) = self.project_of(subject).filter(|project| !self.is_being_erased(*project)) else {
            return Some("it is deleted or being erased".into());
        };

        let mut parts = self.parts_of_subject(subject);
        parts.push(Part { project, class: None });

        let own = self.vault_class(project);
        let highest = own.max(self.class_of_parts(&parts).unwrap_or_default());
        if highest > treaty.data {
            return Some(format!("it has {} data, and the treaty covers {}", highest, treaty.data));
        }
        if !vault.settings.classes.contains(&own) {
            return Some(format!("it has {own} data, which is not among the vault's classes"));
        }

        let forbidden = self.forbids_parts(&parts, self.law_in(treaty.country), now)?;
        Some(format!("it may not be in {}: {forbidden}", treaty.country))
    }

    /// A project's most sensitive data class, including under residency rules that are not in force yet.
    pub(crate) fn vault_class(&self, project: ProjectId) -> scp_model::compliance::residency::DataClass {
        let rules = self.residency.projects.get(&project).into_iter().flat_map(|project| project.all());
        rules.map(|residency| residency.class()).max().unwrap_or_default()
    }

    /// The projects that are excluded from backups to this partner's vault, each with the reason.
    pub fn left_out_of_vault(&self, partner: &Name, now: Timestamp) -> Vec<(ProjectId, String)> {
        let projects = self.tenancy.projects.keys().copied();
        projects
            .filter_map(|project| {
                Some((project, self.bars_from_vault(partner, Subject::Project(project), now)?))
            })
            .collect()
    }

    /// The node that adds vaults' targets, and restores their backups of release 0.3. The data passes through it, so the node that the fewest data policies
    /// forbid is chosen. Two nodes may briefly both have this role, which is harmless because a vault is append-only.
    pub fn vault_runner(&self, now: Timestamp) -> Option<NodeId> {
        let bans = |node: &Node| {
            let projects = self.residency.projects.keys();
            projects
                .filter(|project| self.forbids_project(**project, node.profile.country, now).is_some())
                .count()
        };
        self.nodes_up().min_by_key(|node| (bans(node), node.draining, node.id)).map(|node| node.id)
    }

    /// Whether backup files fetched from a vault are no longer needed, because the database that started from
    /// them now has a backup of its own.
    pub fn has_outlived_fetched(&self, files: ResourceId) -> bool {
        self.each::<Database>().any(|(resource, database)| {
            let started_from_files = database
                .from
                .as_ref()
                .is_some_and(|from| from.of == files && files == fetched_id(resource.id));
            if !started_from_files {
                return false;
            }
            let status = self.storage.databases.get(&resource.id);
            status.is_some_and(|status| status.backup.full_at.0 > 0)
        })
    }
}

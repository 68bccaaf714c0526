//! Assigns the node that serves a share or an exported volume, and the node that holds the router's floating IP.

use scp_model::{
    EventKind, Kind, Name, NodeId, ResourceId, ResourceKey, Subject, Unit,
    app::settings::AppSettings,
    command::{CreateResource, MoveRouterAddress, ServeShare},
    resource::Spec,
    site::Certificate,
};

use crate::{
    apply::{
        Change, Effect, Verdict,
        check::{stale, unfit},
    },
    feasibility,
    resources::{self, Draft},
};

impl Effect for ServeShare {
    /// Moves the share's server. The new head's epoch fences the former server.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let status = state.storage.volumes.get(&self.volume);
        let is_current =
            status.is_some_and(|status| state.needs_server(self.volume) && status.revision == self.basis);
        if !is_current {
            return Err(stale("the share has changed meanwhile"));
        }

        let node = state.nodes.get(&self.node).ok_or_else(|| stale("the node is gone"))?;
        if let Some(obstacle) = feasibility::obstacle_of_share_server(state, self.volume, node) {
            return Err(unfit(state.title(Unit::Head(self.volume).subject()), node, obstacle));
        }

        let status = change.state.storage.volumes.get_mut(&self.volume).expect("the share was found above");
        status.server = Some(self.node);
        change.settle_head(self.volume);
        Ok(())
    }
}

impl Effect for MoveRouterAddress {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        if !change.state.nodes.get(&self.node).is_some_and(|node| node.is_up()) {
            return Err(stale("the node is not up"));
        }

        if change.state.apps.router_node != Some(self.node) {
            change.state.apps.router_node = Some(self.node);
            change.event(Subject::City, None, EventKind::RouterAddressMoved { node: self.node });
        }
        Ok(())
    }
}

impl Change<'_> {
    /// Removes the volume's server when an iSCSI export begins or ends. A new head fences whatever used the volume before.
    pub(in crate::apply) fn end_server(&mut self, volume: ResourceId) {
        let Some(status) = self.state.storage.volumes.get_mut(&volume) else { return };
        status.server = None;
        self.end_head(volume);
        self.settle_head(volume);
    }

    pub(in crate::apply) fn end_share_servers_on(&mut self, node: NodeId) {
        let served = self.state.storage.volumes.iter().filter(|(_, status)| status.server == Some(node));
        for id in served.map(|(id, _)| *id).collect::<Vec<ResourceId>>() {
            self.state.storage.volumes.get_mut(&id).expect("the share was listed above").server = None;
            self.settle_head(id);
        }
    }

    /// Called after the settings have changed. Another ACME directory makes all ACME certificates due, because
    /// browsers may not trust the earlier CA, such as a staging one.
    pub(in crate::apply) fn change_app_settings(&mut self, before: &AppSettings) {
        if !before.roots.keys().eq(self.state.app_settings().roots.keys()) {
            self.refresh_members(|_| true);
        }

        let Some(acme) = &self.state.app_settings().acme else { return };
        if before.acme.as_ref().is_some_and(|former| former.directory == acme.directory) {
            return;
        }

        let ordered = self.state.each::<Certificate>().filter(|(_, certificate)| certificate.is_acme);
        let ordered: Vec<_> =
            ordered.map(|(resource, certificate)| (resource.key(), certificate.clone())).collect();
        for (key, certificate) in ordered {
            let due = Certificate { is_interim: certificate.issued.is_some(), failure: None, ..certificate };
            self.respec(key, Spec::Certificate(due));
        }
    }

    /// Called after a resource of this kind was created. Gives the router its settings, and a floating IP if
    /// one is available.
    pub(in crate::apply) fn settle_app_settings(&mut self, created: Kind) {
        let key = ResourceKey { kind: Kind::AppSettings, id: AppSettings::ID };
        match (created, self.state.resources.get(&key).cloned()) {
            (Kind::App | Kind::LoadBalancer | Kind::ExternalNetwork, Some(before)) => {
                let draft =
                    Draft { id: key.id, name: &before.name, project: None, before: Some(&before.spec) };
                let completed = resources::complete(self.state, &draft, before.spec.clone());
                if let Ok(spec) = completed
                    && spec != before.spec
                {
                    self.respec(key, spec);
                }
            }
            (Kind::App | Kind::LoadBalancer, None) => {
                let name = Name::new(AppSettings::NAME).expect("the constant is a name");
                let spec = Spec::AppSettings(AppSettings::default());
                // If the city has reached its resource limit, no record is created and the default settings
                // apply.
                let _ = self.create_resource(CreateResource { id: key.id, name, project: None, spec }, None);
            }
            _ => {}
        }
    }
}

//! Applications whose [data](crate::app_data) has changed without a change of the application.

use std::collections::BTreeSet;

use scp_model::{
    Kind, Level, Name, ProjectId, ResourceId, ResourceKey, Subject, Timestamp,
    app::{App, LastApp, SHARE_SIZE_MIB, status::ReleasePhase},
    resource::{Resource, Spec},
    volume::{REPLICAS, Share, Volume},
};

use crate::apply::{Change, Verdict, vm::connect::derived_id};

impl Change<'_> {
    /// Passes an access rule on to a share that was reverted to another volume's data, and to its public applications.
    pub(in crate::apply) fn inherit_rule_of_revert(&mut self, share: ResourceKey, before: &Volume) {
        let Ok(resource) = self.state.known_resource(share) else { return };
        let Spec::Volume(volume) = &resource.spec else { return };
        let image = volume.image.and_then(|image| self.state.compute.images.get(&image));
        let is_own_data =
            image.and_then(|image| image.source).is_some_and(|source| source.volume == share.id);
        if is_own_data || !volume.is_reverted_from(before) {
            return;
        }

        let source = self.state.last_app_of_origin(&resource.spec, resource.project);
        let Some(source) = source.filter(|source| !source.access.is_public()) else { return };
        let Some(project) = resource.project else { return };

        let users: Vec<ResourceKey> = self.state.users_of(share).map(Resource::key).collect();
        for user in users.into_iter().filter(|user| user.id != source.id) {
            self.reattach(project, user, |spec| match spec {
                Spec::App(mut app) if app.site.access.is_public() => {
                    app.site.access = source.access.clone();
                    Some(Spec::App(app))
                }
                _ => None,
            });
        }
        self.state.set_last_app(Subject::Resource(share), source);
    }

    /// Adapts an application that returns from the trash to what has become of its shares and databases.
    pub(in crate::apply) fn reunite_with_data(
        &mut self,
        entry: &mut Resource,
        project: ProjectId,
    ) -> Verdict {
        let lost_databases = self.state.lost_data(entry, Kind::Database);
        let lost_shares = self.state.lost_data(entry, Kind::Volume);
        let Spec::App(app) = &mut entry.spec else { return Ok(()) };
        if self.state.level < Level::FIFTH {
            return Ok(());
        }

        if app.site.access.is_public()
            && let Some(successor) = self.staff_only_successor(entry.id, app)
        {
            app.site.access = successor.access;
        }
        self.unbind(entry.id, app, &lost_databases);
        if lost_shares.is_empty() {
            return Ok(());
        }

        // The live release has lost its files, so the package is rolled out as at a first push.
        let status = self.app_status(entry.id);
        if let Some(release) = status.live.take().and_then(|live| status.releases.get_mut(&live)) {
            release.phase = ReleasePhase::Retired;
        }
        let name = Name::new(format!("{}-files", entry.name)).unwrap_or_else(|_| entry.name.clone());
        lost_shares.into_iter().try_for_each(|lost| self.replace_share(app, lost, project, &name))
    }

    /// A staff-only application that has got the data of this one while it was in the trash.
    fn staff_only_successor(&self, id: ResourceId, app: &App) -> Option<LastApp> {
        let record = |id: ResourceId| self.state.resources.get(&ResourceKey { kind: Kind::App, id });
        let deleted_at: Timestamp = record(id)?.trashed.as_ref()?.deleted_at;
        let is_successor =
            |other: &LastApp| record(other.id).is_none_or(|other| other.created_at >= deleted_at);

        let users = app
            .template
            .data()
            .into_iter()
            .filter_map(|data| self.state.last_app_in(Subject::Resource(data)));
        users.filter(|other| !other.access.is_public()).find(is_successor)
    }

    /// Unbinds databases. The live release loses them too, so that it starts without a rollout.
    fn unbind(&mut self, id: ResourceId, app: &mut App, databases: &BTreeSet<ResourceId>) {
        if databases.is_empty() {
            return;
        }

        let status = self.app_status(id);
        let live = status.live.and_then(|live| status.releases.get_mut(&live));
        for template in live.map(|release| &mut release.template).into_iter().chain([&mut app.template]) {
            template.databases.retain(|_, binding| !databases.contains(&binding.database));
        }
    }

    /// Gives an application an empty share in place of a lost one. Without a share, it would lose what it writes.
    fn replace_share(&mut self, app: &mut App, lost: ResourceId, project: ProjectId, name: &Name) -> Verdict {
        if !app.template.shares().any(|share| share == lost) {
            return Ok(());
        }

        let id = derived_id(lost.0, &format!("share at {}", self.index));
        let mut spec = Spec::Volume(Volume {
            share: Some(Share { network: app.network, address: None, is_private: true, grows: true }),
            is_encrypted: self.state.keys.is_enabled(),
            ..Volume::new(SHARE_SIZE_MIB, REPLICAS)
        });
        self.fill_in_home(project, &mut spec)?;
        self.make(id, project, name, spec, None)?;

        let template = &mut app.template;
        let mounted = template.mounts.iter_mut().map(|mount| &mut mount.share);
        let persistent = template.persistence.iter_mut().map(|persistence| &mut persistence.share);
        for share in mounted.chain(persistent) {
            if *share == lost {
                *share = id;
            }
        }
        Ok(())
    }
}

//! Images, volumes, shares and databases.

use scp_client::{
    client::FilePart,
    v1::{self, DatabaseChange, DatabaseUser, EncryptionState, Resource},
};
use scp_package::push::new_password;
use scp_workflow::{
    dump::{self, DatabaseLogin, Purpose},
    job::unpack,
};

use super::{Head, Import, Progress, found};
use crate::{
    commands::{
        exit::{checksums, description::Item, share_tar},
        image,
    },
    error::{CliError, Result},
    wait,
};

impl Import<'_> {
    /// The name of something temporary, the same in a repeated import.
    pub(super) fn temporary_name(&self, item: Item<'_>) -> String {
        format!("import-{:.16}", checksums::of_bytes(format!("{} {}", self.mark, item.path()).as_bytes()))
    }

    async fn own_image(&self, name: &str) -> Result<Option<v1::Image>> {
        let image = found(self.client.get_image(name, Some(&self.project.id)).await)?;
        Ok(image.filter(|it| it.project.id == self.project.id))
    }

    async fn upload(&self, item: Item<'_>, name: &str, firmware: Option<v1::Firmware>) -> Result<v1::Image> {
        let about =
            v1::ImageUpload { name: name.into(), project: self.project_id(), firmware, ..Default::default() };
        image::send(self.app, &[FilePart::whole(&self.export.file(item)?)], &item.path(), &about).await
    }

    pub(super) async fn image(&self, source: &v1::Image) -> Result<()> {
        if source.visibility == v1::Visibility::Public || !source.shared_with.is_empty() {
            self.note(format!("image {} is private here", source.name));
        }
        let made = match self.progress(self.own_image(&source.name).await?, |it| &it.labels) {
            Progress::Missing => {
                self.upload(Item::Image(source), &source.name, Some(source.firmware)).await?
            }
            Progress::Incomplete(it) => it,
            Progress::Complete => return Ok(()),
        };
        let change = v1::ImageChange {
            protected: Some(source.protected),
            deactivated: Some(source.deactivated),
            min_disk_mib: Some(source.min_disk_mib),
            min_memory_mib: Some(source.min_memory_mib),
            ..Default::default()
        };
        self.client.change_image(&made.id, &change).await?;
        let (id, name, labels, annotations) =
            (&source.id, &source.name, &source.labels, source.annotations.as_ref());
        self.finish(
            Head { collection: "images", id, name, labels, annotations, is_protected: false },
            &made.id,
        )
        .await
    }

    /// It begins as an image. An encrypted volume copies the data, and the image is deleted.
    pub(super) async fn volume(&self, source: &Resource<v1::Volume>) -> Result<()> {
        let (client, item) = (self.client, Item::Volume(source));
        let image_name = self.temporary_name(item);
        let mut made = match self.progress_of(source).await? {
            Progress::Missing => {
                let image = match self.own_image(&image_name).await? {
                    Some(uploaded) => uploaded,
                    None => self.upload(item, &image_name, None).await?,
                };
                let request = v1::VolumeCreate {
                    id: Some(source.id.clone()),
                    size_mib: Some(source.spec.size_mib),
                    image: Some(image.id),
                    replicas: Some(source.spec.wanted_replicas),
                    ..Default::default()
                };
                self.create(source, &request).await?
            }
            Progress::Incomplete(it) => it,
            Progress::Complete => return Ok(()),
        };
        if made.spec.encryption != EncryptionState::Unencrypted {
            let change = v1::VolumeChange { encrypt: true, ..Default::default() };
            made = client.change_resource::<v1::Volume>(&made.id, None, &change).await?;
        }
        let copies_data = made.spec.encryption == EncryptionState::Converting || made.spec.flattened;
        if let Some(image) = self.own_image(&image_name).await?.filter(|_| copies_data) {
            client.delete_image(&image.id, None).await?;
        }
        wait::volume(self.app, client, &made.id).await?;
        self.finish(source.into(), &made.id).await
    }

    pub(super) async fn share(&self, source: &Resource<v1::Volume>) -> Result<()> {
        let file = self.export.file(Item::Share(source))?;
        let archive_bytes = file.metadata().map_err(|error| CliError::file(&file, &error))?.len();
        let request = v1::VolumeCreate {
            size_mib: Some(share_tar::share_size_mib(archive_bytes, source.spec.size_mib)),
            replicas: Some(source.spec.wanted_replicas),
            share: true,
            network: self.network_of(source.spec.share.as_ref().and_then(|it| it.network.as_ref())),
            ..Default::default()
        };
        let Some(made) = self.begin(source, &request).await? else { return Ok(()) };
        self.app.out.talk(format!("Importing share {}.", source.name));
        unpack::fill(&made.id, &crate::files::reference(&file), self.app).await?;
        self.finish(source.into(), &made.id).await
    }

    pub(super) async fn database(&self, source: &Resource<v1::Database>) -> Result<()> {
        let (client, it, name) = (self.client, &source.spec, &source.name);
        let owner = DatabaseUser { name: name.clone(), password: new_password() };
        let request = v1::DatabaseCreate {
            engine: it.engine.clone(),
            version: it.version.clone(),
            members: Some(it.wanted_members),
            vcpus: Some(it.vcpus),
            memory_mib: Some(it.memory_mib),
            storage_mib: Some(it.storage_mib),
            durability: it.durability,
            network: self.network_of(it.network.as_ref()),
            password: owner.password.clone(),
            locale: it.locale.clone(),
            ..Default::default()
        };
        self.note_passwords(source);
        let Some(made) = self.begin(source, &request).await? else { return Ok(()) };
        self.app.out.talk(format!("Importing database {name}."));
        // Commits would wait for a replica for ever.
        let is_alone = client.explain_copies::<v1::Database>(&made.id, None).await?.nodes.len() == 1;
        let first = DatabaseChange {
            members: is_alone.then_some(1),
            user: Some(owner.clone()),
            settings: it.settings.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect(),
            ..Default::default()
        };
        let inner = it.databases.iter().filter(|it| !made.spec.databases.contains(it));
        let inner = inner.map(|it| DatabaseChange { database: Some(it.clone()), ..Default::default() });
        let extensions = it
            .extensions
            .iter()
            .map(|it| DatabaseChange { extension: Some(it.clone()), ..Default::default() });
        let users = it.users.iter().filter(|it| !made.spec.users.contains(it)).map(|name| DatabaseChange {
            user: Some(DatabaseUser { name: name.clone(), password: new_password() }),
            ..Default::default()
        });
        for change in [first].into_iter().chain(inner).chain(extensions).chain(users) {
            client.change_resource::<v1::Database>(&made.id, None, &change).await?;
        }
        let made = wait::database(self.app, client, &made.id).await?;
        for schema in &it.databases {
            let file = self.export.file(Item::Dump(source, schema))?;
            let (file, login) = (
                crate::commands::resource::database::dumps::open(&file)?.0,
                DatabaseLogin::of(&made, schema, &owner),
            );
            for setting in dump::load(&login, &file, Purpose::Restore, self.app).await?.refused_settings {
                self.note(format!("database {name}: {schema} lacks the setting {setting}"));
            }
        }
        self.finish(source.into(), &made.id).await
    }

    /// Applications get their new passwords with their bindings. Other clients need a person.
    fn note_passwords(&self, source: &Resource<v1::Database>) {
        let (name, project) = (&source.name, &self.project.name);
        let bindings = || self.source.apps.iter().flat_map(|app| &app.spec.databases);
        for user in &source.spec.users {
            if !bindings().any(|it| it.database.id == source.id && it.user == *user) {
                self.note(format!(
                    "user {user} of database {name} needs a new password: scpctl db user add {name} {user} --project {project}"
                ));
            }
        }
    }
}

//! Uploads the files of an import, and follows its operation.

use std::{cmp::Reverse, time::Duration};

use async_trait::async_trait;
use scp_client::{
    client::{Client, FilePart, collect},
    problem::Code,
    v1,
};
use scp_model::{image::UPLOAD_LABEL, operation::OperationKind};
use scp_workflow::{
    Request,
    project::import::{Files, Imported, ProjectImport, TEMPORARY_PREFIX, own_image},
};
use serde_json::json;
use tokio::time::Instant;

use super::{Import, Item, found};
use crate::{
    commands::{image, operation::follow, project::transfer::checksums, workflow},
    error::Result,
    files,
};

/// Maximum size of the request. Requests and log commands are limited to 1 MiB, and encryption enlarges the
/// parameters.
const REQUEST_BYTES_MAX: usize = 512 << 10;
/// Maximum number of files to upload. A project may have at most 100 unused files, including those of an
/// interrupted upload.
const FILES_MAX: usize = 50;
/// How long an uploaded file is assumed to exist. The city deletes an unused file after an hour.
const FILES_KEPT: Duration = Duration::from_secs(55 * 60);
const TOO_SLOW: &str = "the uploads take longer than the city keeps them";

#[async_trait]
impl Files for Import<'_> {
    async fn provide(&self, item: Item<'_>) -> Result<String> {
        match item {
            Item::Image(image) => self.upload_disk(item, image.name.clone(), Some(image.firmware)).await,
            Item::Volume(_) => {
                let digest = checksums::of_bytes(format!("{} {}", self.mark, item.path()).as_bytes());
                let id = self.upload_disk(item, format!("{TEMPORARY_PREFIX}{digest:.16}"), None).await?;
                let (key, value) = UPLOAD_LABEL;
                let labels = v1::LabelsSet::from([(key.to_owned(), Some(value.to_owned()))]);
                self.client.label::<serde_json::Value>("images", &id, None, &labels).await?;
                Ok(id)
            }
            Item::Package(app) | Item::Built(app) => self.upload_package(item, app.name.clone()).await,
            Item::Share(_) | Item::Dump(..) => Ok(files::reference(&self.export.file(item)?)),
        }
    }
}

impl Import<'_> {
    /// Uploads a disk, or reuses the image of an earlier import.
    async fn upload_disk(
        &self,
        item: Item<'_>,
        name: String,
        firmware: Option<v1::Firmware>,
    ) -> Result<String> {
        if let Some(earlier) = own_image(self.client, &self.project.id, &name).await? {
            return Ok(earlier.id);
        }

        let about =
            v1::ImageUpload { name, project: Some(self.project.id.clone()), firmware, ..Default::default() };
        let file = self.export.file(item)?;
        let uploaded = image::send(self.app, &[FilePart::whole(&file)], &item.path(), &about).await?;
        Ok(uploaded.id)
    }

    async fn upload_package(&self, item: Item<'_>, name: String) -> Result<String> {
        let about = v1::PackageUpload { name, project: Some(self.project.id.clone()), runtime: false };
        let bar = checksums::progress(self.app.out, self.export.size_bytes(item));
        let id = Client::new_image_id();
        let file = self.export.file(item)?;
        let moved = bar.clone();
        let package =
            self.client.upload_package(id, &about, &file, move |sent, _| moved.set_position(sent)).await;
        bar.finish_and_clear();
        Ok(package?.id)
    }

    /// Waits for an import operation that an interrupted `scpctl project import` left running on the servers.
    pub(super) async fn join_running(&self) -> Result<()> {
        let project = Some(self.project.id.clone());
        let phase = Some("running".into());
        let query = v1::ListQuery { project, phase, ..Default::default() };
        let running = collect(query, |query| self.client.list_operations(query)).await?;
        let is_import = |operation: &v1::Operation| operation.kind == OperationKind::ProjectImport.name();
        if let Some(earlier) = running.into_iter().find(is_import) {
            self.app.out.talk("Waiting for the import that is running already.");
            self.wait_for(earlier).await?;
        }

        Ok(())
    }

    /// Returns `None` if the city cannot run this import as an operation.
    pub(super) async fn on_servers(&self, plan: &ProjectImport) -> Result<Option<Imported>> {
        let decline = |why: &str| {
            self.app.out.talk(format!("This runs on this machine, and ends with scpctl: {why}."));
            Ok(None)
        };

        let mut request = plan.clone();
        let items = plan.needed_items(self.app).await?;
        let (disks, mut others): (Vec<_>, Vec<_>) =
            items.into_iter().partition(|item| matches!(item, Item::Image(_) | Item::Volume(_)));
        if others.len() > FILES_MAX || json!(plan).to_string().len() > REQUEST_BYTES_MAX {
            return decline("the project has too many objects for one operation");
        }

        for item in &others {
            request.files.insert(item.path(), files::reference(&self.export.file(*item)?));
        }

        if !workflow::runs_on_servers(&mut Request::ProjectImport(request.clone()), self.app).await? {
            return Ok(None);
        }

        for item in disks {
            request.disks.insert(item.path(), self.provide(item).await?);
        }

        // Upload the largest file first. An unused file expires an hour after its upload ends, so all uploads
        // except the first must fit into that hour.
        others.sort_by_key(|item| Reverse(self.export.size_bytes(*item)));

        let mut first_stored_at: Option<Instant> = None;
        for item in others {
            let id = match self.store(item).await {
                Ok(id) => id,
                Err(error) if *error.code == *Code::NoRoom.text() => return decline(&error.what),
                Err(error) => return Err(error),
            };
            request.files.insert(item.path(), id);

            let oldest_age = first_stored_at.get_or_insert_with(Instant::now).elapsed();
            if oldest_age > FILES_KEPT {
                return decline(TOO_SLOW);
            }
        }

        for id in request.disks.values() {
            if found(self.client.get_image(id, None).await)?.is_none() {
                return decline(TOO_SLOW);
            }
        }

        let started =
            self.client.start_operation(&Request::ProjectImport(request), self.app.global.timeout).await?;
        let ended = self.wait_for(started).await?;
        workflow::result(ended.report.result).map(Some)
    }

    async fn store(&self, item: Item<'_>) -> Result<String> {
        self.app.out.talk(format!("Uploading {}.", item.path()));
        if matches!(item, Item::Package(_) | Item::Built(_)) {
            return self.provide(item).await;
        }
        workflow::upload(&self.export.file(item)?, Some(self.project.id.clone()), self.app).await
    }

    async fn wait_for(&self, operation: v1::Operation) -> Result<v1::Operation> {
        let id = operation.id.clone();
        let is_undone = |operation: v1::Operation| operation.error.is_some() && operation.created.is_empty();
        match follow(self.app, async |client| client.wait_for_operation(operation).await).await {
            Err(error) if self.client.get_operation(&id).await.is_ok_and(is_undone) => Err(error.because(
                "it leaves nothing new but the project and the uploaded images, which a repeat uses",
            )),
            outcome => outcome,
        }
    }
}

//! Downloads the data of one object into a file.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use data_encoding::HEXLOWER;
use scp_client::v1::{self, DatabaseChange};
use scp_model::image::CHUNK_BYTES;
use scp_workflow::{Request, job::Outcome, project::export::ProjectDump};

use super::{
    Tool, blocking, checksums, create_private,
    description::Item,
    partial::{self, Partial},
    share_tar,
};
use crate::{
    app::App,
    commands::{
        resource::{application, copies},
        workflow,
    },
    error::{CliError, Result},
    files,
};

const QEMU_IMG: Tool = Tool { program: "qemu-img", package: "qemu-utils" };
/// File names in the scratch directory: the finished file, and the downloaded raw disk from which it is converted.
pub const OUTPUT: &str = "output";
const RAW: &str = "raw";

/// Checks that the external tools for these items are installed, so that the export does not fail after hours of downloading.
pub fn require_tools(items: &[Item<'_>]) -> Result<()> {
    let mut tools = std::collections::BTreeMap::new();
    for item in items {
        let needed: &[Tool] = match item {
            Item::Image(_) | Item::Volume(_) => &[QEMU_IMG],
            Item::Share(_) => &[share_tar::E2FSCK, share_tar::DEBUGFS],
            Item::Dump(..) | Item::Package(_) | Item::Built(_) => &[],
        };
        tools.extend(needed.iter().map(|tool| (tool.program, *tool)));
    }

    tools.into_values().try_for_each(Tool::require)
}

/// Writes the file [`OUTPUT`] in the empty directory `scratch`. `parts` keeps interrupted downloads.
/// `frozen` is the id of the volume's snapshot, or of the database's copy.
pub async fn download(
    item: Item<'_>,
    frozen: Option<&str>,
    scratch: &Path,
    parts: &Path,
    dumps: &Dumps,
    app: &App,
) -> Result<()> {
    let output = create_private(&scratch.join(OUTPUT)).map_err(|error| CliError::file(scratch, &error))?;
    let raw = scratch.join(RAW);
    if let Item::Volume(volume) | Item::Share(volume) = item {
        match frozen {
            Some(snapshot) => partial::download(&volume.id, snapshot, parts, &raw, app).await?,
            None => drop(copies::download(app, &volume.id, &raw, create_private).await?),
        }
    }

    match item {
        Item::Image(source) if source.is_iso || source.format == v1::ImageFormat::Qcow2 => {
            download_image(source, parts, &scratch.join(OUTPUT), app).await
        }
        Item::Image(source) => {
            download_image(source, parts, &raw, app).await?;
            convert(scratch).await
        }
        Item::Volume(_) => convert(scratch).await,
        Item::Share(_) => {
            let scratch = scratch.to_owned();
            blocking(move || share_tar::write(&scratch, RAW, &output)).await
        }
        Item::Dump(database, inner) => {
            let path = files::reference(&scratch.join(OUTPUT));
            let user = dumps.user.clone();
            let name = frozen.unwrap_or(&database.id).to_owned();
            let request = ProjectDump { name, database: inner.into(), user, path };
            dumps.download(Request::ProjectExport(request), scratch.join(OUTPUT), app).await
        }
        Item::Package(source) | Item::Built(source) => {
            let built = matches!(item, Item::Built(_));
            let query = v1::AppPackageQuery { project: None, release: source.spec.release, built };
            let request = app.client().await?.app_package(&source.id, &query);
            application::save_to(request, &output, &scratch.join(OUTPUT)).await
        }
    }
}

/// Waits until the file's size has not changed for `period`.
async fn until_unchanged(path: PathBuf, period: Duration) {
    let size = || path.metadata().map(|metadata| metadata.len()).ok();
    loop {
        let before = size();
        tokio::time::sleep(period).await;
        if size() == before {
            return;
        }
    }
}

/// Converts a downloaded raw disk. The input format is given explicitly instead of being detected, because a
/// guest can forge any image header on its disk.
async fn convert(scratch: &Path) -> Result<()> {
    let scratch = scratch.to_owned();
    let arguments = ["convert", "-f", "raw", "-O", "qcow2", RAW, OUTPUT];
    let output = blocking(move || QEMU_IMG.run(&arguments, &scratch)).await?;
    if output.status.success() { Ok(()) } else { Err(QEMU_IMG.failure(&output)) }
}

async fn download_image(image: &v1::Image, parts: &Path, to: &Path, app: &App) -> Result<()> {
    let failed = |error: io::Error| CliError::file(parts, &error);
    if image.in_replicas {
        let mut file = Partial::open(partial::path(parts, &[&image.id])).map_err(failed)?;
        let client = app.client().await?;
        let start = file.offset;
        let open = |offset| client.image_content(&image.id, offset);
        copies::receive(start, open, &mut |bytes| file.append(bytes).map_err(failed), app).await?;
        return file.finish(to).map_err(failed);
    }

    let mut file = Partial::open(partial::path(parts, &[&image.digest])).map_err(failed)?;
    let client = app.with_slow_deadline(app.client().await?.clone());
    let fetch_piece = async |digest: &str| {
        let bytes = client.image_piece(&image.id, digest).await?;
        if checksums::of_bytes(&bytes) != digest {
            return Err(CliError::failed(format!("a piece of image {} arrived damaged", image.name)));
        }
        Ok(bytes)
    };

    // The manifest lists the 32-byte digests of the image's pieces, in order.
    let manifest = fetch_piece(&image.manifest).await?;
    let (digests, _) = manifest.as_chunks::<32>();
    let pieces_done = file.offset.div_ceil(CHUNK_BYTES) as usize;

    let bar = checksums::progress(app.out, image.size_bytes);
    for digest in digests.iter().skip(pieces_done) {
        let piece = fetch_piece(&HEXLOWER.encode(digest)).await?;
        file.append(&piece).map_err(failed)?;
        bar.set_position(file.offset);
    }
    bar.finish_and_clear();
    file.finish(to).map_err(failed)
}

/// How an export reads databases.
pub struct Dumps {
    /// The export's own database user, which is needed because the passwords of existing users cannot be
    /// read.
    pub user: String,
    pub is_direct: bool,
}

impl Dumps {
    async fn download(&self, mut request: Request, output: PathBuf, app: &App) -> Result<()> {
        if !self.is_direct && workflow::runs_on_servers(&mut request, app).await? {
            let outcome: Outcome = workflow::perform(request, None, app).await?;
            let Some(stored) = outcome.file else { return Ok(()) };
            return workflow::download(&stored, &output, app).await;
        }

        let silence_max = copies::silence_max(app);
        tokio::select! {
            dumped = request.run(app) => dumped.map(drop),
            () = until_unchanged(output, silence_max) => Err(copies::stalled(silence_max)),
        }
    }

    /// Removes the export's database user from all databases, including one left by an export that was
    /// killed.
    pub async fn remove_user(&self, project: &str, app: &App) -> Result<()> {
        let client = app.client().await?;
        let change = DatabaseChange { without_user: Some(self.user.clone()), ..Default::default() };
        for database in super::description::list::<v1::Database>(client, project).await? {
            if database.spec.users.contains(&self.user) {
                client.change_resource::<v1::Database>(&database.id, None, &change).await?;
            }
        }

        Ok(())
    }
}

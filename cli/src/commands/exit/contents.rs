//! Downloads the data of one object into a file.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use data_encoding::HEXLOWER;
use scp_client::v1::{self, DatabaseChange};
use scp_model::image::CHUNK_BYTES;
use scp_workflow::{Request, job::Outcome, project::export::ProjectDump};

use super::{Tool, blocking, checksums, create_private, description::Item, share_tar};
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
/// In the scratch directory: the result, and the raw disk that it is made from.
pub const OUTPUT: &str = "output";
const RAW: &str = "raw";

/// Fails before hours are spent on other files.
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

/// Writes the file [`OUTPUT`] in an empty directory.
pub async fn download(item: Item<'_>, scratch: &Path, dumps: &Dumps, app: &App) -> Result<()> {
    let create =
        |name: &str| create_private(&scratch.join(name)).map_err(|error| CliError::file(scratch, &error));
    let output = create(OUTPUT)?;
    match item {
        Item::Image(it) if it.is_iso || it.format == v1::ImageFormat::Qcow2 => {
            image(it, &output, scratch, app).await
        }
        Item::Image(it) => {
            image(it, &create(RAW)?, scratch, app).await?;
            convert(scratch).await
        }
        Item::Volume(it) => {
            copies::download(app, &it.id, &scratch.join(RAW), create_private).await?;
            convert(scratch).await
        }
        Item::Share(it) => {
            copies::download(app, &it.id, &scratch.join(RAW), create_private).await?;
            let scratch = scratch.to_owned();
            blocking(move || share_tar::write(&scratch, RAW, &output)).await
        }
        Item::Dump(it, inner) => {
            let (path, user) = (files::reference(&scratch.join(OUTPUT)), dumps.user.clone());
            let request = ProjectDump { name: it.id.clone(), database: inner.into(), user, path };
            dumps.download(Request::ProjectExport(request), scratch.join(OUTPUT), app).await
        }
        Item::Package(it) | Item::Built(it) => {
            let built = matches!(item, Item::Built(_));
            let query = v1::AppPackageQuery { project: None, release: it.spec.release, built };
            let request = app.client().await?.app_package(&it.id, &query);
            application::save_to(request, &output, &scratch.join(OUTPUT)).await
        }
    }
}

/// Returns when a file has kept its size for that long.
async fn until_unchanged(path: PathBuf, period: Duration) {
    let size = || path.metadata().map(|it| it.len()).ok();
    loop {
        let before = size();
        tokio::time::sleep(period).await;
        if size() == before {
            return;
        }
    }
}

/// The format is stated, because a guest can write any header to its disk.
async fn convert(scratch: &Path) -> Result<()> {
    let scratch = scratch.to_owned();
    let arguments = ["convert", "-f", "raw", "-O", "qcow2", RAW, OUTPUT];
    let output = blocking(move || QEMU_IMG.run(&arguments, &scratch)).await?;
    if output.status.success() { Ok(()) } else { Err(QEMU_IMG.failure(&output)) }
}

async fn image(image: &v1::Image, file: &File, scratch: &Path, app: &App) -> Result<()> {
    let failed = |error: io::Error| CliError::file(scratch, &error);
    let client = app.slow_client().await?;
    let piece = async |digest: &str| {
        let bytes = client.image_piece(&image.id, digest).await?;
        match checksums::of_bytes(&bytes) == digest {
            true => Ok(bytes),
            false => Err(CliError::failed(format!("a piece of image {} arrived damaged", image.name))),
        }
    };
    let (manifest, bar) = (piece(&image.manifest).await?, checksums::progress(app.out, image.size_bytes));
    for (digest, number) in manifest.as_chunks::<32>().0.iter().zip(0..) {
        let bytes = piece(&HEXLOWER.encode(digest)).await?;
        copies::write(file, number * CHUNK_BYTES, &bytes).map_err(failed)?;
        bar.inc(bytes.len() as u64);
    }
    bar.finish_and_clear();
    file.set_len(image.size_bytes).map_err(failed)
}

/// How an export reads databases.
pub struct Dumps {
    /// The passwords of a database's users cannot be read, so an export has a user of its own.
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

    /// Removes the user of the dumps that this machine has read, also for an export that was killed.
    pub async fn remove_user(&self, project: &str, app: &App) -> Result<()> {
        let client = app.client().await?;
        let change = DatabaseChange { without_user: Some(self.user.clone()), ..Default::default() };
        for it in super::description::list::<v1::Database>(client, project).await? {
            if it.spec.users.contains(&self.user) {
                client.change_resource::<v1::Database>(&it.id, None, &change).await?;
            }
        }
        Ok(())
    }
}

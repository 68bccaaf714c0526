//! Downloads the data of one object into a file.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use data_encoding::HEXLOWER;
use scp_client::v1::{self, DatabaseChange, DatabaseUser, Resource};
use scp_model::image::CHUNK_BYTES;
use scp_package::push::new_password;
use scp_workflow::dump::{self, DatabaseLogin, DumpExport};

use super::{Tool, blocking, checksums, create_private, description::Item, share_tar};
use crate::{
    app::App,
    commands::resource::{application, copies},
    error::{CliError, Result},
    wait,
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
            Item::Dump(it, _) if it.spec.engine == "mysql" => {
                &[Tool { program: "mariadb-dump", package: "mariadb-client" }]
            }
            Item::Dump(..) => &[Tool { program: "pg_dump", package: "postgresql-client" }],
            Item::Package(_) | Item::Built(_) => &[],
        };
        tools.extend(needed.iter().map(|tool| (tool.program, *tool)));
    }
    tools.into_values().try_for_each(Tool::require)
}

/// Writes the file [`OUTPUT`] in an empty directory. A dump is read as `login`, which is added to its database.
pub async fn download(item: Item<'_>, scratch: &Path, login: &DatabaseUser, app: &App) -> Result<()> {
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
            add_login(it, login, app).await?;
            let silence_max = copies::silence_max(app);
            let request = DumpExport {
                from: DatabaseLogin::of(it, inner, login),
                path: crate::files::reference(&scratch.join(OUTPUT)),
            };
            tokio::select! {
                dumped = dump::export(&request, app) => dumped.map(drop),
                () = until_unchanged(scratch.join(OUTPUT), silence_max) => Err(copies::stalled(silence_max)),
            }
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

/// The passwords of a database's users cannot be read, so an export has a user of its own.
pub fn login(name: String) -> DatabaseUser {
    DatabaseUser { name, password: new_password() }
}

async fn add_login(database: &Resource<v1::Database>, login: &DatabaseUser, app: &App) -> Result<()> {
    let (client, change) =
        (app.client().await?, DatabaseChange { user: Some(login.clone()), ..Default::default() });
    client.change_resource::<v1::Database>(&database.id, None, &change).await?;
    wait::database(app, client, &database.id).await.map(drop)
}

/// Also removes the user of an export that was killed.
pub async fn remove_logins(project: &str, login: &DatabaseUser, app: &App) -> Result<()> {
    let client = app.client().await?;
    let change = DatabaseChange { without_user: Some(login.name.clone()), ..Default::default() };
    for it in super::description::list::<v1::Database>(client, project).await? {
        if it.spec.users.contains(&login.name) {
            client.change_resource::<v1::Database>(&it.id, None, &change).await?;
        }
    }
    Ok(())
}

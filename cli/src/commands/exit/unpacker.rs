//! The [job that fills a share](scp_workflow::job::unpack), where `scpctl` hosts an import.
//!
//! This machine cannot mount the share. A temporary application without a route does, and a task unpacks the archive from its terminal.

use std::{io, path::Path};

use scp_client::{
    client::Client,
    v1::{self, Resource},
};
use scp_workflow::{
    job::unpack,
    project::import::{TEMPORARY_PREFIX, discard},
    wait::rollout,
};

use super::{checksums, share_tar};
use crate::{
    app::App,
    commands::resource::application::pipe::Pipe,
    error::{CliError, Result},
};

const MOUNT: &str = "/share";
const MEMORY_MIB: u64 = 256;

/// A package with an empty page.
fn placeholder() -> io::Result<tempfile::NamedTempFile> {
    let file = tempfile::NamedTempFile::new()?;
    let mut archive = tar::Builder::new(zstd::Encoder::new(file.as_file(), 1)?);
    let mut header = tar::Header::new_gnu();
    header.set_size(0);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1);
    archive.append_data(&mut header, "index.html", io::empty())?;
    archive.into_inner()?.finish()?;
    Ok(file)
}

pub async fn fill(share: &str, archive: &Path, app: &App) -> Result<()> {
    let (client, unreadable) = (app.client().await?, |error| CliError::file(archive, &error));
    if share_tar::is_empty(archive).map_err(unreadable)? {
        return Ok(());
    }
    let size_bytes = archive.metadata().map_err(unreadable)?.len();
    let script = format!("head -c {size_bytes} | {}", unpack::command(MOUNT));
    let unpacker = deploy(&client.get_resource(share, None).await?, client).await?;
    let unpacked = async {
        rollout::follow(unpacker.clone(), app).await?;
        Pipe::open(app, client, &unpacker.id, &script).await?.send(archive).await
    };
    unpacked.await.and(discard(client, &unpacker).await)
}

async fn deploy(share: &Resource<v1::Volume>, client: &Client) -> Result<Resource<v1::App>> {
    let name = format!("{TEMPORARY_PREFIX}{:.16}", checksums::of_bytes(share.id.as_bytes()));
    let project = share.project.as_ref().map(|it| it.id.clone());
    let network = share.spec.share.as_ref().and_then(|it| Some(it.network.as_ref()?.id.clone()));
    let file = placeholder().map_err(|error| CliError::file(&std::env::temp_dir(), &error))?;
    let about = v1::PackageUpload { name: name.clone(), project: project.clone(), runtime: false };
    let package = client.upload_package(Client::new_image_id(), &about, file.path(), |_, _| ()).await?;
    let program = v1::AppProgram {
        runtime: "static".into(),
        health_check: Some("process".into()),
        ..Default::default()
    };
    let settings = v1::AppChange {
        package: Some(package.id),
        program: Some(program),
        memory_mib: Some(MEMORY_MIB),
        mounts: Some(vec![v1::AppMount {
            path: MOUNT.into(),
            share: share.id.clone(),
            directory: String::new(),
        }]),
        min_instances: Some(1),
        max_instances: Some(1),
        default_route: Some(false),
        security_groups: Some(Vec::new()),
        ..Default::default()
    };
    let id = Some(uuid::Uuid::now_v7().to_string());
    let request = v1::AppCreate { id, name, project, network, settings };
    Ok(client.create_resource(&request).await?)
}

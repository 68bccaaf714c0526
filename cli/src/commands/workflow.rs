//! Has the servers run a workflow: uploads its files, follows its operation, and downloads what it has written.

use std::{
    fs::File,
    io::{Read, Write},
    path::Path,
};

use scp_client::{client::ClientError, problem::Code};
use scp_workflow::Request;
use serde::de::DeserializeOwned;

use super::{
    operation::{follow_through_outages, progress},
    resource::copies,
};
use crate::{
    app::App,
    error::{CliError, Result},
    files,
};

pub fn result<T: DeserializeOwned>(value: serde_json::Value) -> Result<T> {
    serde_json::from_value(value).map_err(|error| ClientError::BadAnswer { why: error.to_string() }.into())
}

/// Runs the steps in this process, without an operation.
pub async fn run_here<T: DeserializeOwned>(request: &Request, app: &App) -> Result<T> {
    result(request.run(app).await?)
}

/// Runs a workflow and returns its result. Its input files are uploaded to `project`.
pub async fn perform<T: DeserializeOwned>(request: Request, project: Option<String>, app: &App) -> Result<T> {
    perform_with(request, project, async |_| Ok(()), app).await
}

/// Like [`perform`], but `complete` finishes the request after its input files are uploaded.
pub async fn perform_with<T: DeserializeOwned>(
    mut request: Request,
    project: Option<String>,
    complete: impl AsyncFnOnce(&mut Request) -> Result<()>,
    app: &App,
) -> Result<T> {
    if !runs_on_servers(&mut request, app).await? {
        complete(&mut request).await?;
        return run_here(&request, app).await;
    }

    let client = app.client().await?;
    for file in request.files() {
        *file = upload(&files::path_of(file), project.clone(), app).await?;
    }
    complete(&mut request).await?;

    let started = client.start_operation(&request, app.global.timeout).await?;
    match follow_through_outages(started, app).await {
        Err(error) if *error.code == *Code::NoRoom.text() && is_export(&request) => {
            app.out.talk(format!("This starts again on this machine: {}.", error.what));
            run_here(&request, app).await
        }
        ended => result(ended?.report.result),
    }
}

fn is_export(request: &Request) -> bool {
    matches!(request, Request::DumpExport(_) | Request::ProjectExport(_))
}

/// Stores the input of a job, and returns its id.
pub async fn upload(path: &Path, project: Option<String>, app: &App) -> Result<String> {
    let bar = progress(app.out, path.metadata().map_or(0, |metadata| metadata.len()));
    let moved = bar.clone();
    let show = move |sent, total| {
        moved.set_position(sent);
        moved.set_message(if sent == total { "being copied to a second server" } else { "" });
    };
    let uploaded = app.client().await?.upload_file(project, path, show).await;
    bar.finish_and_clear();
    Ok(uploaded?)
}

/// Streams a tar archive to a server, which unpacks it into the share.
pub async fn fill_share(share: &str, archive: &Path, app: &App) -> Result<()> {
    let bar = progress(app.out, archive.metadata().map_or(0, |metadata| metadata.len()));
    let moved = bar.clone();
    let filled =
        app.client().await?.import_share_files(share, archive, move |sent, _| moved.set_position(sent)).await;
    bar.finish_and_clear();
    Ok(filled?)
}

/// Whether the servers can run the workflow as an operation; if not, `scpctl` has to run it. Fails if the
/// servers reject the request itself.
pub async fn runs_on_servers(request: &mut Request, app: &App) -> Result<bool> {
    // Run the workflow locally if its input is a `pg_dump` directory, which cannot be uploaded, or an empty
    // file, for which the local steps give a clearer error.
    let size = |file: &mut String| {
        let metadata = files::path_of(file).metadata().ok()?;
        (metadata.is_file() && metadata.len() > 0).then_some(metadata.len())
    };

    let size_bytes: Option<u64> = request.files().into_iter().map(size).sum();
    let Some(size_bytes) = size_bytes else { return Ok(false) };

    // With `--stale`, run an export locally, because only that works without a quorum.
    if app.global.stale && is_export(request) {
        return Ok(false);
    }

    if request.files().into_iter().any(|file| needs_postgres_17(&files::path_of(file))) {
        let runtimes = app.client().await?.app_settings().await?.runtimes;
        if !runtimes.iter().any(|runtime| runtime.name == "postgres17" && !runtime.nodes.is_empty()) {
            return Ok(false);
        }
    }

    match app.client().await?.check_operation(request, size_bytes).await {
        Ok(()) => Ok(true),
        Err(error) if error.code() == Code::LevelTooLow.text() => Ok(false),
        Err(error) if error.code() == Code::NoRoom.text() => {
            app.out.talk(format!("This runs on this machine, and ends with scpctl: {error}."));
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether the file is a custom archive of `pg_dump` 16 or later, which Debian 12's `pg_restore` cannot read.
fn needs_postgres_17(path: &Path) -> bool {
    // The header has five magic bytes, and then the format's major and minor version.
    let mut header = [0; 7];
    let is_read = File::open(path).and_then(|mut file| file.read_exact(&mut header)).is_ok();
    is_read && header.starts_with(b"PGDMP") && header[5..] >= [1, 15][..]
}

/// Lets `fill` write a private temporary file, which replaces `path` only if that succeeds.
pub async fn write_file(path: &Path, fill: impl AsyncFnOnce(&Path) -> Result<()>) -> Result<()> {
    if !files::is_replaceable(path) {
        return Err(CliError::usage(format!("{} is not a regular file", path.display()))
            .because(
                "an export appears only when it is complete, so it cannot go to standard output or a device",
            )
            .remedy("name a new file, such as export.dump"));
    }

    let failed = |error: std::io::Error| CliError::file(path, &error);
    let folder = files::folder_of(path);
    let part =
        tempfile::Builder::new().prefix("scp-export-").suffix(".part").tempfile_in(folder).map_err(failed)?;
    let filled = tokio::select! {
        filled = fill(part.path()) => filled,
        Ok(()) = tokio::signal::ctrl_c() => Err(CliError::failed("the export was interrupted")),
    };

    filled.map_err(|error| error.because(format!("{} was not written", path.display())))?;
    part.as_file().sync_all().map_err(failed)?;
    part.persist(path).map_err(|error| failed(error.error))?;
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed)
}

/// Downloads an operation's output into the existing file `path`, then deletes it from the servers. Resumes
/// after a broken connection.
pub async fn download(id: &str, path: &Path, app: &App) -> Result<()> {
    let failed = |error: std::io::Error| CliError::file(path, &error);
    let mut file = File::options().write(true).truncate(true).open(path).map_err(failed)?;
    let client = app.client().await?;
    let open = |offset| client.read_file(id, offset);
    copies::receive(0, open, &mut |bytes| file.write_all(bytes).map_err(failed), app).await?;
    file.sync_all().map_err(failed)?;

    // Errors are ignored, because the city deletes the file after a day anyway.
    let _ = client.delete_file(id).await;
    Ok(())
}

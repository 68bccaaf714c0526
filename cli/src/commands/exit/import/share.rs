//! Fills a share from its tar archive.
//!
//! Servers' kernels mount a share, so a file system from outside needs an operator's consent. Files do not: a temporary
//! application without a route mounts the new share, and a task unpacks the archive from its terminal, in its sandbox.

use std::{io, path::Path, time::Duration};

use scp_client::{
    client::{Client, Console, ConsoleInput, ConsoleOutput},
    v1::{self, Resource, ResourceKind},
};
use tokio::{io::AsyncReadExt, time::timeout};

use super::{Import, found};
use crate::{
    commands::{
        exit::{checksums, description::Item, share_tar},
        resource::application::rollout,
    },
    error::{CliError, Exit, Result},
    wait,
};

const MOUNT: &str = "/share";
const READY: &str = "scp-share-ready";
const DONE: &str = "scp-share-done";
const MEMORY_MIB: u64 = 256;
const SEND_BYTES: usize = 16 << 10;
/// Of the task's output, for an error message.
const OUTPUT_BYTES_KEPT: usize = 2 << 10;

/// Each write waits for the replicas, so tar reads and writes a mebibyte at a time.
fn script(size_bytes: u64) -> String {
    format!(
        "stty raw -echo && chmod -R u+rwX {MOUNT} && echo {READY} && head -c {size_bytes} | \
         tar -x -f - -B -b 2048 -C {MOUNT} --no-same-owner --same-permissions && echo {DONE}"
    )
}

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

async fn read_until(output: &mut ConsoleOutput, word: &str) -> Result<()> {
    let mut text = Vec::new();
    while let Some(bytes) = output.receive().await? {
        text.extend_from_slice(&bytes);
        if text.windows(word.len()).any(|it| it == word.as_bytes()) {
            return Ok(());
        }
        text.drain(..text.len().saturating_sub(OUTPUT_BYTES_KEPT));
    }
    let error = CliError::failed("its files were not unpacked completely");
    Err(String::from_utf8_lossy(&text).lines().map(str::trim).fold(error, CliError::because))
}

impl Import<'_> {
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
        if !share_tar::is_empty(&file).map_err(|error| CliError::file(&file, &error))? {
            let unpacker =
                self.unpacker(&self.temporary_name(Item::Share(source)), &made, request.network).await?;
            let unpacked = async {
                rollout::follow(unpacker.clone(), self.app).await?;
                self.unpack(&unpacker.id, &file).await
            };
            let unpacked = unpacked.await;
            // Not everybody may bypass the trash.
            let removed = match self.client.delete_for_good(v1::App::PATH, &unpacker.id).await {
                Ok(()) => Ok(()),
                Err(_) => self.client.delete_resource::<v1::App>(&unpacker.id, None).await,
            };
            unpacked?;
            removed?;
        }
        self.finish(source.into(), &made.id).await
    }

    async fn unpacker(
        &self,
        name: &str,
        share: &Resource<v1::Volume>,
        network: Option<String>,
    ) -> Result<Resource<v1::App>> {
        let client = self.client;
        if let Some(earlier) = found(client.get_resource::<v1::App>(name, Some(&self.project.id)).await)? {
            return Ok(earlier);
        }
        let file = placeholder().map_err(|error| CliError::file(&std::env::temp_dir(), &error))?;
        let about = v1::PackageUpload { name: name.into(), project: self.project_id(), runtime: false };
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
        let request = v1::AppCreate { id, name: name.into(), project: self.project_id(), network, settings };
        Ok(client.create_resource(&request).await?)
    }

    async fn unpack(&self, unpacker: &str, path: &Path) -> Result<()> {
        let (client, failed) = (self.client, |error: io::Error| CliError::file(path, &error));
        let file = tokio::fs::File::open(path).await.map_err(failed)?;
        let size_bytes = file.metadata().await.map_err(failed)?.len();
        let task = v1::AppTaskCreate { command: script(size_bytes), terminal: true };
        let number = client.run_task(unpacker, None, &task).await?.number;
        // It is refused until the node has started the sandbox.
        let attach = async || match client.task_terminal(unpacker, None, number).await {
            Err(error) if error.code() == "forbidden" || error.code() == "data_forbidden" => Err(error),
            attached => Ok(attached.map_err(|_| "its task is starting".to_owned())),
        };
        let Console { input, mut output } =
            wait::until(self.app, "the share", "scpctl status", attach).await?;
        read_until(&mut output, READY).await?;
        tokio::select! {
            done = read_until(&mut output, DONE) => done,
            error = self.send(file, size_bytes, input) => Err(error),
        }
    }

    /// Returns only with an error of its own. If the task ends, its output says why.
    async fn send(&self, mut file: tokio::fs::File, size_bytes: u64, mut input: ConsoleInput) -> CliError {
        let (bar, patience) =
            (checksums::progress(self.app.out, size_bytes), Duration::from_secs(self.app.global.timeout));
        let stalled = || CliError::new(Exit::Timeout, "timeout", "the unpacking of its files has stalled");
        loop {
            let mut buffer = Vec::with_capacity(SEND_BYTES);
            match file.read_buf(&mut buffer).await {
                Err(error) => return CliError::failed(format!("its archive cannot be read: {error}")),
                Ok(0) => break,
                Ok(length) => bar.inc(length as u64),
            }
            match timeout(patience, input.send(buffer)).await {
                Err(_) => return stalled(),
                Ok(Err(_)) => break,
                Ok(Ok(())) => {}
            }
        }
        bar.finish_and_clear();
        // The connection's buffers can hold thousands of small files, so the rest may take any time.
        std::future::pending().await
    }
}

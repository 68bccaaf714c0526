//! Starts the [jobs](scp_workflow::job::sandboxed) of operations. Each is `scpd` itself, in a sandbox whose only exit is a socket.

use std::{
    fs, io,
    os::unix::fs::chown,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
};

use async_trait::async_trait;
use futures::{
    FutureExt, TryStreamExt,
    stream::{self, BoxStream},
};
use scp_backend::{Duplex, JobConnections, Jobs};
use scp_host::file::{make_dir, make_private_dir};
use scp_model::ResourceId;
use scp_sandbox::{Bind, IDS, Root, Sandbox, Sandboxes, USER};
use scp_workflow::job::{
    sandboxed::{COMMAND, ROOTS, SOCKET},
    unpack::MOUNT,
};
use tokio::net::{UnixListener, UnixStream};

use crate::{startup::config::Config, workloads::apps::Applications};

/// First user id for jobs. The range follows the one for disk conversions.
const FIRST_ID: u32 = 0x7400_0000;
/// Number of user ID ranges, which is far more than the jobs that a node runs at one time.
const ID_RANGES: u32 = 1024;
/// Memory limit of a job. A statement in a dump can be 1 GiB, and both the job and the client program hold
/// it.
const MEMORY_MIB: u64 = 4096;
const PROGRAM: &str = "/run/scpd";
/// Required programs, each with its Debian package.
const NEEDED: [(&str, &str); 3] =
    [("runc", "runc"), ("psql", "postgresql-client"), ("mariadb-dump", "mariadb-client")];

#[derive(Debug)]
pub(crate) struct JobSandboxes {
    sandboxes: Sandboxes,
    /// Path of the `scpd` binary.
    program: PathBuf,
    started: AtomicU32,
    apps: Weak<Applications>,
}

/// Removes the jobs of an earlier process. Returns `None` if this process is not `scpd` or does not run as
/// root.
pub(crate) async fn open(config: &Config, apps: Option<&Arc<Applications>>) -> Option<Arc<JobSandboxes>> {
    if config.reader.is_none() || !rustix::process::geteuid().is_root() {
        return None;
    }

    let sandboxes = Sandboxes { run: std::path::absolute(config.socket.with_file_name("jobs")).ok()? };
    for entry in fs::read_dir(sandboxes.run.join("data")).into_iter().flatten().flatten() {
        remove(sandboxes.clone(), entry.file_name().to_string_lossy().into()).await;
    }

    let apps = apps.map(Arc::downgrade).unwrap_or_default();
    Some(Arc::new(JobSandboxes {
        sandboxes,
        program: std::env::current_exe().ok()?,
        started: 0.into(),
        apps,
    }))
}

async fn remove(sandboxes: Sandboxes, name: String) {
    let removed = sandboxes.remove(&name).await;
    if let Err(error) = removed.and_then(|()| fs::remove_dir_all(sandboxes.run.join("data").join(&name))) {
        tracing::warn!(%error, name, "the sandbox of a job was not removed");
    }
}

/// A running job. Dropping it removes its sandbox.
struct Running {
    sandboxes: Sandboxes,
    name: String,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(remove(self.sandboxes.clone(), self.name.clone()));
        }
    }
}

impl JobSandboxes {
    /// Returns the bind mounts of a job: `scpd`, and the city's PostgreSQL root file systems, whose client
    /// programs can be newer than the host's.
    fn binds(&self) -> Vec<Bind> {
        let links = fs::read_dir(self.sandboxes.run.with_file_name("roots")).into_iter().flatten().flatten();
        let roots = links.filter_map(|link| {
            let name = link.file_name().into_string().ok().filter(|name| name.starts_with("postgres"))?;
            Some(Bind {
                from: link.path().join("usr").canonicalize().ok()?,
                to: format!("{ROOTS}/{name}/usr"),
            })
        });
        roots.chain([Bind { from: self.program.clone(), to: PROGRAM.into() }]).collect()
    }
}

#[async_trait]
impl Jobs for JobSandboxes {
    fn missing_package(&self) -> Option<&'static str> {
        let is_installed =
            |name| ["/usr/bin", "/usr/sbin"].iter().any(|dir| Path::new(dir).join(name).exists());
        NEEDED.into_iter().find(|(program, _)| !is_installed(*program)).map(|(_, package)| package)
    }

    async fn start(&self, share: Option<ResourceId>) -> io::Result<JobConnections> {
        let connections = self.launch(COMMAND, share).await?;
        Ok(Box::pin(connections.map_ok(|stream| Box::new(stream) as Box<dyn Duplex>)))
    }
}

impl JobSandboxes {
    /// Runs `scpd` with the subcommand `command` in a sandbox, and returns the stream of connections that the
    /// job makes to its socket. Dropping the stream kills the job.
    pub(crate) async fn launch(
        &self,
        command: &'static str,
        share: Option<ResourceId>,
    ) -> io::Result<BoxStream<'static, io::Result<UnixStream>>> {
        let name = format!("job-{}", uuid::Uuid::new_v4().simple());
        let id_range = self.started.fetch_add(1, Ordering::Relaxed) % ID_RANGES;
        let first_id = FIRST_ID + id_range * IDS;

        let parent = self.sandboxes.run.join("data");
        let running = Running { sandboxes: self.sandboxes.clone(), name };
        let data = parent.join(&running.name);
        make_dir(&self.sandboxes.run).and(make_dir(&parent)).and(make_private_dir(&data))?;

        let listener = UnixListener::bind(data.join(SOCKET))?;
        chown(data.join(SOCKET), Some(first_id + USER), None)?;
        // Let the job enter the directory but not write to it, so that it cannot fill the server's /run.
        chown(&data, None, Some(first_id + USER))?;
        fs::set_permissions(&data, std::os::unix::fs::PermissionsExt::from_mode(0o751))?;

        let name = running.name.clone();
        let root = Root::of_node();
        let sandbox = Sandbox { name, first_id, memory_mib: MEMORY_MIB, vcpus: 2, root, data };

        let lease = share.map(Arc::new);
        let mut writable = Vec::new();
        if let Some(lease) = &lease {
            let apps = self.apps.upgrade().ok_or_else(|| io::Error::other("this server mounts no shares"))?;
            // Only root can reach the mount point. That suffices, because runc opens it before entering the
            // user namespace.
            writable.push(Bind { from: apps.mount_share(lease).await?, to: MOUNT.into() });
        }

        self.sandboxes.ensure_with(&sandbox, &self.binds(), &writable).await?;
        let job = async move {
            let _lease = lease;
            let Running { sandboxes, name } = &running;
            sandboxes.run_client(name, &[PROGRAM, command], &[]).await
        };

        // The stream drives the job, and ends with it.
        Ok(Box::pin(stream::try_unfold((listener, job.boxed()), |(listener, mut job)| async move {
            let connection = tokio::select! {
                accepted = listener.accept() => accepted?.0,
                ended = &mut job => return ended.map(|_| None),
            };
            Ok(Some((connection, (listener, job))))
        })))
    }
}

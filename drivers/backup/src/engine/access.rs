//! How restic reaches a target, and where it stores its own files.

use std::{
    any::Any,
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io::{self, Write},
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::fs::{MemfdFlags, memfd_create};
use scp_host::{
    file::{ignore_missing, make_private_dir},
    outbound::{self, Url},
};
use scp_model::{
    Digest,
    backup::target::{TargetCredentials, TargetLocation},
    login_url::percent_encoded,
};
use tokio::{process::Command, sync::Mutex};

use super::{Error, Result, sftp::Sftp};
use crate::s3::Bucket;

/// The directories of restic on this server. They hold only encrypted data and digests.
#[derive(Debug, Clone)]
pub struct Workspace {
    pub(super) cache: PathBuf,
    pub(super) temporary: PathBuf,
    /// A lock for each target. Two concurrent `restic init` leave a repository with a key that does not match its configuration.
    pub(super) initializing: Arc<Mutex<BTreeMap<Digest, Arc<Mutex<()>>>>>,
}

impl Workspace {
    /// Creates the directories, and removes the temporary files of an earlier process. Call it once, and clone the result.
    pub fn open(cache: &Path, temporary: &Path) -> io::Result<Self> {
        let temporary = temporary.join("restic-runs");
        ignore_missing(fs::remove_dir_all(&temporary))?;
        make_private_dir(&temporary)?;
        make_private_dir(cache)?;

        Ok(Self {
            cache: cache.canonicalize()?,
            temporary: temporary.canonicalize()?,
            initializing: Arc::default(),
        })
    }

    /// Removes one repository's part of `cache`, whether or not the workspace is open.
    pub async fn remove_cache(cache: &Path, repository: &str) -> io::Result<()> {
        ignore_missing(tokio::fs::remove_dir_all(cache.join(repository)).await)
    }
}

/// A location with its credentials. Creating it does not contact the target.
#[derive(Clone)]
pub struct Access {
    pub(super) backend: Arc<Backend>,
    pub(super) workspace: Workspace,
}

pub(super) enum Backend {
    Folder(String),
    Sftp(Sftp),
    S3 { url: String, variables: [(&'static str, String); 3], authority: Option<MemoryFile>, bucket: Bucket },
    Rest { url: String, _guard: Box<dyn Any + Send + Sync> },
}

impl Access {
    pub fn new(
        location: &TargetLocation,
        credentials: &TargetCredentials,
        workspace: &Workspace,
    ) -> Result<Self> {
        let backend = match location {
            TargetLocation::Folder { path } if path.starts_with('/') => Backend::Folder(path.clone()),
            TargetLocation::Folder { path } => {
                return Err(Error::Invalid(format!("{path:?} is not an absolute path")));
            }
            TargetLocation::Sftp { user, host, port, path, host_keys } => {
                Backend::Sftp(Sftp::new(user, host, *port, path, host_keys, credentials)?)
            }
            TargetLocation::S3 { endpoint, region, bucket, prefix, authority } => {
                let path = encode_path(format!("{bucket}/{prefix}").trim_end_matches('/'));
                Backend::S3 {
                    url: format!("{}/{path}", endpoint.trim_end_matches('/')),
                    variables: s3_variables(region, credentials)?,
                    authority: outbound::trusted_bundle(authority.as_deref())
                        .as_deref()
                        .map(MemoryFile::new)
                        .transpose()?,
                    bucket: Bucket::new(location, credentials)?,
                }
            }
            TargetLocation::Partner { city } => {
                return Err(Error::Invalid(format!("the partner {city} is reached only through a relay")));
            }
        };
        Ok(Self::with(backend, workspace))
    }

    /// A REST server at `http://USER:PASSWORD@HOST:PORT`. `guard` is dropped after the last restic that uses the server.
    pub fn rest(url: &str, guard: impl Any + Send + Sync, workspace: &Workspace) -> Self {
        Self::with(
            Backend::Rest { url: url.trim_end_matches('/').to_owned(), _guard: Box::new(guard) },
            workspace,
        )
    }

    pub(super) fn with(backend: Backend, workspace: &Workspace) -> Self {
        Self { backend: Arc::new(backend), workspace: workspace.clone() }
    }

    /// Points restic at a repository of the target.
    pub(super) fn configure(&self, restic: &mut Command, repository: &str) {
        let base = match &*self.backend {
            Backend::Folder(path) => format!("local:{path}"),
            Backend::Sftp(sftp) => sftp.configure(restic),
            Backend::S3 { url, variables, authority, .. } => {
                restic.envs(variables.clone()).env("NO_PROXY", "*");
                if let Some(proxy) = Url::parse(url).ok().and_then(|url| outbound::proxy_for(&url)) {
                    let proxy_url = outbound::url_with_login(&proxy);
                    restic.env("HTTP_PROXY", &proxy_url).env("HTTPS_PROXY", &proxy_url);
                    restic.env("NO_PROXY", "localhost");
                }
                if let Some(file) = authority {
                    restic.arg(format!("--cacert={}", file.path()));
                }
                format!("s3:{url}")
            }
            Backend::Rest { url, .. } => format!("rest:{url}"),
        };
        restic.env("RESTIC_REPOSITORY", format!("{base}/{repository}"));
    }
}

fn s3_variables(region: &str, credentials: &TargetCredentials) -> Result<[(&'static str, String); 3]> {
    match credentials {
        // Require non-empty S3 keys. Otherwise restic would look for credentials in the server's files and in
        // a cloud metadata service.
        TargetCredentials::S3 { access_key, secret_key }
            if !access_key.is_empty() && !secret_key.is_empty() =>
        {
            Ok([
                ("AWS_ACCESS_KEY_ID", access_key.clone()),
                ("AWS_SECRET_ACCESS_KEY", secret_key.clone()),
                ("AWS_DEFAULT_REGION", region.to_owned()),
            ])
        }
        _ => Err(Error::Invalid("an S3 target needs an access key and a secret key".into())),
    }
}

fn encode_path(path: &str) -> String {
    path.split('/').map(percent_encoded).collect::<Vec<_>>().join("/")
}

/// An in-memory file (memfd) that processes of the root user can read and execute until this value is dropped.
pub(super) struct MemoryFile(File);

impl MemoryFile {
    /// Creates the file from the text plus a final line break.
    pub(super) fn new(text: &str) -> io::Result<Self> {
        let mut file = File::from(memfd_create("scp-backup", MemfdFlags::CLOEXEC)?);
        writeln!(file, "{text}")?;
        // Restrict the file to its owner, because ssh refuses a key that others can read. Add no execute bit,
        // because the kernel may forbid that.
        file.set_permissions(Permissions::from_mode(file.metadata()?.permissions().mode() & 0o500))?;
        Ok(Self(file))
    }

    /// A path to the file. An inherited descriptor would not work, because ssh closes those.
    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}

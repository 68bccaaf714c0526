//! Finds what a disposable instance has written to directories that are shared now.

use std::{
    fs::File,
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use scp_host::context::Context;
use scp_model::app::{CODE_DIR, Mount};

use super::unpacked::{Content, code_dir_of};
use crate::{
    job::{Job, TakeOver, image::ImageConfig},
    layout::{Paths, Spec, read_json},
    logs::Log,
    tree::relative,
};

/// The written files stay readable after their instance is removed, for as long as this value exists.
#[derive(Default)]
pub(crate) struct WrittenFiles {
    spec: Option<Spec>,
    directories: Vec<Directory>,
}

struct Directory {
    mount_path: String,
    job: Job,
    /// Keeps the instance's disk open for the job.
    _disk: File,
}

impl WrittenFiles {
    /// `shares` has each mount with the place of its share on the node.
    pub(crate) fn open(instance: &Paths, shares: &[(Mount, PathBuf)]) -> io::Result<Self> {
        let spec = if shares.is_empty() { None } else { read_json::<Spec>(&instance.spec())? };
        let Some(spec) = spec else { return Ok(Self::default()) };
        let mut directories = Vec::new();
        for (mount, share) in shares {
            directories.extend(Directory::open(&spec, mount, share)?);
        }
        Ok(Self { spec: Some(spec), directories })
    }

    /// Copies the files to their shares. A failure is also written to the application's log.
    pub(crate) async fn copy_to_shares(self) -> io::Result<()> {
        let Some(spec) = &self.spec else { return Ok(()) };
        for Directory { mount_path, job, .. } in &self.directories {
            let copied = job.run(&spec.config).await;
            let copied = copied.context(format!("cannot copy the files in {mount_path} to their share"));
            copied.inspect_err(|error| Log::new(spec).note(&error.to_string()))?;
        }
        Ok(())
    }
}

impl Directory {
    /// Returns `None` if the instance has no disk any more.
    fn open(spec: &Spec, mount: &Mount, share: &Path) -> io::Result<Option<Self>> {
        let paths = spec.paths();
        let code = code_dir_of(spec);
        let written_to_root = paths.layers(0).join("upper");
        let in_package = Path::new(CODE_DIR).join(&mount.path);

        let (written, package, path) = if Content::of_code(&spec.order) != Content::Package {
            let image = read_json::<ImageConfig>(&code.join("config.json"))?;
            let working_dir = image.and_then(|image| image.working_dir).unwrap_or_default();
            (written_to_root, Some(code.join("tree")), Path::new(&working_dir).join(&mount.path))
        } else if let Ok(path) = in_package.strip_prefix(CODE_DIR) {
            (paths.written_to_package(), Some(code.join("tree")), path.to_owned())
        } else {
            let has_own_root = spec.order.root.is_some();
            (if has_own_root { written_to_root } else { paths.root() }, None, PathBuf::from(&mount.path))
        };
        let disk = match File::open(written) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };

        let job = Job::TakeOver(TakeOver {
            written: format!("/proc/{}/fd/{}", std::process::id(), disk.as_raw_fd()).into(),
            package,
            path: relative(path)?,
            share: share.to_owned(),
            directory: mount.directory.clone(),
            owner: spec.owner(),
            epoch: spec.order.key.epoch.0,
        });
        Ok(Some(Self { mount_path: mount.path.clone(), job, _disk: disk }))
    }
}

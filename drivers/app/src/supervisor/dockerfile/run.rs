//! `RUN`: the command is the first process of a sandbox on the stage.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
};

use scp_formats::dockerfile::{BindMount, Run};
use scp_host::{context::Context, program::while_computing};
use scp_model::texts::{task_exited, the_command_ended};
use scp_sandbox::{Bind, Process};

use super::{Builder, Inputs, STAGE};
use crate::{
    account::Account,
    job::copy::Place,
    supervisor::{city::CA_BUNDLE, patience, sandbox::Sandbox},
    texts,
    tree::{Tree, remove_any},
};

/// The directory for what the platform gives one command. It is removed afterwards.
const PROVIDED: &str = "/.scp-step";
const IMAGE_BUNDLE: &str = "etc/ssl/certs/ca-certificates.crt";
/// Where runc mounts the kernel's file systems.
const KERNEL_DIRS: [&str; 3] = ["proc", "dev", "sys"];
/// The files of `/etc` that describe the network.
const NETWORK_FILES: [&str; 3] = ["etc/hosts", "etc/resolv.conf", "etc/hostname"];
/// The variables of the pull that a command gets: the outbound proxy, and the city's package registries.
const NETWORK_VARIABLES: [&str; 8] = [
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "PIP_INDEX_URL",
    "npm_config_registry",
];
const TRUST_VARIABLES: [&str; 6] = [
    "SSL_CERT_FILE",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "NODE_EXTRA_CA_CERTS",
    "PIP_CERT",
    "GIT_SSL_CAINFO",
];

impl Builder<'_> {
    /// Writes a layer with the mount points and the network's files. It lies on top of `layers` for one command, so these do
    /// not become part of the image, and no link of the stage can take their place.
    pub(super) fn write_scaffold(&self, layers: &[PathBuf]) -> io::Result<PathBuf> {
        let dir = self.new_root("scaffold")?;
        let scaffold = Tree::without_links(&dir, Some(self.instance.spec.first_id))?;
        for name in KERNEL_DIRS {
            scaffold.make_dirs(name)?;
        }

        let pull_root = Tree::without_links(&self.instance.paths.root(), None)?;
        for name in NETWORK_FILES {
            scaffold.write(name, pull_root.read(name)?, 0o644)?;
        }

        // The top layer's directory decides the owner and the mode of the merged one.
        let own = layers.iter().find_map(|layer| fs::symlink_metadata(layer.join("etc")).ok());
        if let Some(own) = own.filter(fs::Metadata::is_dir) {
            chown(dir.join("etc"), Some(own.uid()), Some(own.gid()))?;
            fs::set_permissions(dir.join("etc"), own.permissions())?;
        }
        Ok(dir)
    }

    pub(super) async fn run(&mut self, run: &Run, inputs: &Inputs) -> io::Result<()> {
        for cache in &run.caches {
            self.make_directory(cache).await?;
        }

        let stage = Tree::rooted(&self.on_disk(STAGE), Some(self.instance.spec.first_id))?;
        let mut binds = vec![Bind { from: self.on_disk("sys"), to: "/sys".into() }];
        let mut added = vec![PROVIDED];
        for (number, bind) in run.binds.iter().enumerate() {
            if !stage.has(&bind.target) {
                added.push(&bind.target);
            }
            let name = format!("bind-{number}");
            let prepared = self.prepare_bind(bind, &name, &stage, inputs).await.context(&bind.target)?;

            // runc would follow a link of the outer mount, which may lead to the kernel's directories.
            if binds.iter().any(|outer| Path::new(&prepared.to).starts_with(&outer.to)) {
                return Err(io::Error::other(texts::cannot_be_mounted_in_step())).context(&bind.target);
            }
            binds.push(prepared);
        }

        let process = self.prepare_process(run, &stage)?;
        self.execute(&process, binds).await?;

        for path in added.into_iter().filter(|path| stage.has(path)) {
            let (_parent, entry) = stage.entry(path)?;
            tokio::task::spawn_blocking(move || remove_any(&entry)).await??;
        }
        Ok(())
    }

    /// Copies a mount's source to the instance's disk, and creates its mount point.
    async fn prepare_bind(
        &mut self,
        bind: &BindMount,
        name: &str,
        stage: &Tree,
        inputs: &Inputs,
    ) -> io::Result<Bind> {
        let root = self.new_root(name)?;
        let from = root.join("source");
        let place = self.fetch(&bind.files, inputs, name).await?;
        self.place(Place { root, destination: "/source".to_owned(), ..place }).await?;

        // runc would follow a link on the node.
        let source = fs::symlink_metadata(&from)?;
        if source.is_dir() {
            stage.make_dirs(&bind.target)?;
        } else if !source.is_file() {
            return Err(io::Error::other(texts::cannot_be_mounted_in_step()));
        } else if !stage.has(&bind.target) {
            stage.write(&bind.target, "", 0o644)?;
        }

        let to = stage.real_path(Path::new(&bind.target))?;
        let is_reserved = |name: &&str| to.starts_with(Path::new("/").join(name));
        if to.parent().is_none() || KERNEL_DIRS.iter().any(is_reserved) {
            return Err(io::Error::other(texts::cannot_be_mounted_in_step()));
        }
        Ok(Bind { from, to: to.display().to_string() })
    }

    /// Describes the command, and writes the files that it names to [`PROVIDED`].
    fn prepare_process(&self, run: &Run, stage: &Tree) -> io::Result<Process> {
        let bundle = format!("{PROVIDED}/ca-certificates.crt");
        let trusted = Tree::without_links(&self.instance.paths.root(), None)?.read(CA_BUNDLE)?;
        stage.force_dir(PROVIDED)?;
        stage.write(
            &bundle,
            format!("{trusted}\n{}", stage.read(IMAGE_BUNDLE).unwrap_or_default()),
            0o644,
        )?;

        let mut arguments = run.arguments.clone();
        if let Some(script) = &run.script {
            let file = format!("{PROVIDED}/script");
            stage.write(&file, script, 0o755)?;
            arguments = vec![file];
        }

        let account = Account::find(stage, &run.user)?;
        let mut environment = BTreeMap::from(TRUST_VARIABLES.map(|name| (name.to_owned(), bundle.clone())));
        for name in NETWORK_VARIABLES {
            if let Some(value) = self.pull.process.environment.get(name) {
                environment.insert(name.to_owned(), value.clone());
            }
        }
        environment.extend(run.variables.clone());

        // runc takes `HOME` from the stage's /etc/passwd.
        Ok(Process { arguments, environment, directory: run.directory.clone(), user: account.user })
    }

    /// Runs the command to its end. Afterwards the sandbox is gone.
    async fn execute(&self, process: &Process, binds: Vec<Bind>) -> io::Result<()> {
        let paths = self.sandbox_paths();
        fs::create_dir_all(&paths.run)?;
        let created = Sandbox::create_at(
            self.instance,
            paths.sandbox.clone(),
            self.on_disk(STAGE),
            binds,
            Some(process),
        );
        let sandbox = created.await.context("cannot start the command")?;

        let limit = self.instance.spec.config.limits.build_time;
        let mut running = sandbox.start(process).await?;
        let exit = while_computing(|| patience::cpu_time(sandbox.group()), limit, running.exit()).await;
        sandbox.kill_processes().await;
        paths.sandboxes.remove(&paths.sandbox).await?;

        match exit {
            Some(exit) if exit.code == 0 => Ok(()),
            Some(exit) => Err(io::Error::other(exit.cause(the_command_ended, task_exited))),
            None => Err(io::Error::other(texts::step_made_no_progress(&limit.as_secs()))),
        }
    }
}

//! The steps that need no sandbox: `COPY` and `WORKDIR`. [Confined jobs](crate::job::copy) do the work.

use std::{
    fs, io,
    os::unix::fs::chown,
    path::{Path, PathBuf},
};

use scp_formats::dockerfile::{CopyFiles, Directory, Files, Sources};

use super::{Builder, Inputs, SOURCE, STAGE, TEMPORARY};
use crate::{
    account::Account,
    filesystem,
    job::{
        Job,
        copy::{Gather, Gathered, Place},
    },
    tree::Tree,
};

/// The owner of the files that come from the context.
const ROOT: (u32, u32) = (0, 0);

impl Builder<'_> {
    pub(super) async fn copy(&mut self, copy: &CopyFiles, inputs: &Inputs) -> io::Result<()> {
        let mut place = match &copy.sources {
            Sources::Files(files) => self.fetch(files, inputs, "copy").await?,
            Sources::Documents(documents) => {
                let dir = self.new_root("documents")?;
                for (name, content) in documents {
                    fs::write(dir.join(name), content)?;
                }
                let names: Vec<String> = documents.keys().cloned().collect();
                Place { owner: Some(ROOT), ..self.pack(&dir, &names, "copy").await? }
            }
        };

        place.destination.clone_from(&copy.destination);
        place.mode = copy.mode;
        if let Some(owner) = &copy.owner {
            place.owner = Some(self.ids_of(owner)?);
        }
        self.place(place).await
    }

    pub(super) async fn make_directory(&self, directory: &Directory) -> io::Result<()> {
        let owner = Some(self.ids_of(&directory.owner)?);
        self.place(Place { destination: directory.path.clone(), owner, ..self.placement() }).await
    }

    /// Packs files of the context, a stage or an image into the temporary archive `name`. Returns the job that places them.
    pub(super) async fn fetch(&mut self, files: &Files, inputs: &Inputs, name: &str) -> io::Result<Place> {
        let Some(origin) = &files.from else {
            return Ok(Place { owner: Some(ROOT), ..self.pack(&inputs.context, &files.paths, name).await? });
        };

        let root = self.on_disk(SOURCE);
        let layers = self.cache.layers(inputs.layers(origin));
        self.cache.mount(&layers, &root)?;
        let place = self.pack(&root, &files.paths, name).await?;
        filesystem::unmount(root).await?;
        Ok(place)
    }

    async fn pack(&self, root: &Path, paths: &[String], name: &str) -> io::Result<Place> {
        let archive = self.on_disk(TEMPORARY).join(format!("{name}.tar"));
        let Gathered { is_single_file, .. } = self.gather(root, paths, Some(archive.clone())).await?;
        Ok(Place { archive: Some(archive), is_single_file, ..self.placement() })
    }

    pub(super) async fn gather(
        &self,
        root: &Path,
        paths: &[String],
        archive: Option<PathBuf>,
    ) -> io::Result<Gathered> {
        let spec = &self.instance.spec;
        let mib_max = spec.config.limits.unpacked_mib;
        let job = Gather {
            root: root.to_owned(),
            first_id: spec.first_id,
            paths: paths.to_vec(),
            archive,
            mib_max,
        };
        Ok(serde_json::from_str(&Job::Gather(job).run(&spec.config).await?)?)
    }

    /// A job that places nothing in the stage.
    fn placement(&self) -> Place {
        Place {
            root: self.on_disk(STAGE),
            first_id: self.instance.spec.first_id,
            archive: None,
            is_single_file: false,
            destination: "/".to_owned(),
            owner: None,
            mode: None,
        }
    }

    pub(super) async fn place(&self, place: Place) -> io::Result<()> {
        Job::Place(place).run(&self.instance.spec.config).await.map(drop)
    }

    /// Creates a temporary directory that belongs to the sandbox's root.
    pub(super) fn new_root(&self, name: &str) -> io::Result<PathBuf> {
        let dir = self.on_disk(TEMPORARY).join(name);
        let first_id = Some(self.instance.spec.first_id);
        fs::create_dir(&dir)?;
        chown(&dir, first_id, first_id)?;
        Ok(dir)
    }

    /// Looks up `USER` or `USER:GROUP` in the stage.
    fn ids_of(&self, owner: &str) -> io::Result<(u32, u32)> {
        let user = Account::find(&Tree::rooted(&self.on_disk(STAGE), None)?, owner)?.user;
        Ok((user.uid, user.gid))
    }
}

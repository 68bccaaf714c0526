//! Volumes whose `driver_opts` bind a folder inside the project's, as `device: ./data` does.
//!
//! Docker gives an empty one the image's files and owner, so a volume replaces it. Any other is mounted like `./data`.
//! Later pushes keep that choice, because the data is there.

use scp_client::v1::{self, AppServiceMount};

use super::{
    HostMount, Project,
    database::Folder,
    host::expects_files,
    mounts::{PACKAGE, VOLUME},
};
use crate::{path, texts};

/// Files that only keep an empty folder in a repository.
const MARKERS: [&str; 3] = [".gitkeep", ".keep", ".gitignore"];

impl HostMount {
    fn path_in_project(&self) -> Option<String> {
        let source = &self.mount.source;
        if source.starts_with('.') { path::normalise(source).ok() } else { None }
    }
}

impl Project {
    pub(super) fn replace_bound_folders(&mut self, folder: Folder<'_>, before: Option<&v1::App>) {
        let mut bound: Vec<(String, String, HostMount)> = Vec::new();
        for (name, service) in &mut self.services {
            for host in std::mem::take(&mut service.host_mounts) {
                match host.path_in_project() {
                    Some(source) => bound.push((name.clone(), source, host)),
                    None => service.host_mounts.push(host),
                }
            }
        }

        // The folders that are copied now or were before, and so cannot share files with a volume.
        let earlier = before.into_iter().flat_map(|before| before.program.services.values());
        let specs = self.services.values().map(|service| &service.spec).chain(earlier);
        let mounts = specs.flat_map(|spec| spec.mounts.values());
        let copied: Vec<String> =
            mounts.filter(|mount| mount.kind == PACKAGE).map(|mount| mount.source.clone()).collect();

        for (name, source, host) in &bound {
            let volume_name = format!("./{source}");
            let was_volume =
                before.is_some_and(|before| before.stated.values().any(|known| *known == volume_name));
            let is_empty = !(folder.has_files)(source)
                && (folder.list)(source).iter().all(|file| MARKERS.contains(&path::file_name(file)));
            if was_volume && !is_empty {
                self.report.warn(&host.place, texts::host_folder_files_not_pushed(&volume_name), "");
            }

            let overlaps = |other: &str| path::is_within(source, other) || path::is_within(other, source);
            let is_apart = !copied.iter().any(|other| overlaps(other))
                && bound.iter().all(|(_, other, _)| other == source || !overlaps(other));
            let is_filled_by_service = bound.iter().any(|(_, other, writer)| {
                other == source && !writer.mount.read_only && !expects_files(&writer.target)
            });

            let (kind, source) = if was_volume || is_empty && is_apart && is_filled_by_service {
                (VOLUME, self.volume_of_folder(&volume_name))
            } else {
                (PACKAGE, source.clone())
            };
            if let Some(service) = self.services.get_mut(name) {
                let no_copy = kind == VOLUME && host.mount.no_copy;
                let mount = AppServiceMount { kind: kind.into(), source, no_copy, ..host.mount.clone() };
                service.spec.mounts.insert(host.target.clone(), mount);
            }
        }
    }
}

//! A Compose file that needs a folder above its own, as `docker/compose.yaml` does with `context: ..` or `env_file: ../env`.
//!
//! That folder becomes the project's, and the file is read like an included one. Its own folder is then its *home*.
//! Only a project on the user's computer can rise, because an upload or a git push has no folder.

use std::path::Path;

use scp_client::v1;

use super::{
    Project,
    host::{self, Contents},
    read_at,
};
use crate::{
    Prepared,
    dockerfile::is_dockerfile,
    path::{self, PathError},
    texts,
};

/// The key under which an application records a home that is not the project's folder.
pub(super) const HOME_KEY: &str = "compose_home";

impl Prepared {
    /// Raises the project's folder as far as its builds and settings need, if that is safe. Returns the home, which is empty if the folder stays.
    pub(super) fn raise_folder(&mut self) -> String {
        let Some(own) = self.folder.clone() else { return String::new() };
        if self.stated.compose.file.as_deref().is_some_and(is_dockerfile) {
            return String::new();
        }
        let Some(unraised) = self.project_at("") else { return String::new() };

        let user_home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
        let allowed = allowed_folders(&own, user_home.as_deref());
        let working_tree = allowed.iter().position(|folder| folder.join(".git").exists());

        // Only a working tree shows that such files are the project's, and not a neighbour's.
        let settings = if working_tree.is_some() { unraised.settings_above(&own) } else { Vec::new() };
        if settings.is_empty() && !unraised.builds_outside() {
            return String::new();
        }

        for upper in allowed.iter().take(working_tree.map_or(usize::MAX, |top| top + 1)).skip(1) {
            let Some(home) = own.strip_prefix(upper).ok().and_then(Path::to_str) else { break };
            self.folder = Some(upper.to_path_buf());
            let Some(project) = self.project_at(home) else { break };
            let is_outside = |file: &String| path::normalise(&path::join(home, file)).is_err();
            if project.builds_outside() || settings.iter().any(is_outside) {
                continue;
            }

            let read_file = |file: &str| self.project_file(file);
            let is_safe = match working_tree {
                Some(_) => project.has_dockerfiles(&read_file),
                None => project.build_inputs(&read_file).is_some_and(|inputs| holds(upper, home, &inputs)),
            };
            if !is_safe {
                break;
            }

            self.warnings.push(texts::files_come_from_upper_folder(&upper.display().to_string()).into());
            return home.to_owned();
        }

        self.folder = Some(own);
        String::new()
    }

    fn project_at(&self, home: &str) -> Option<Project> {
        read_at(
            &|file: &str| self.project_file(file),
            "app",
            &self.stated.compose,
            self.folder.as_deref(),
            home,
        )
        .ok()
    }
}

/// `own` and the folders above it, nearest first. They end before the root, and before a folder that is or holds the user's home.
fn allowed_folders<'a>(own: &'a Path, user_home: Option<&Path>) -> Vec<&'a Path> {
    let is_allowed =
        |folder: &Path| folder.parent().is_some() && user_home.is_none_or(|home| !home.starts_with(folder));
    own.ancestors().take_while(|folder| is_allowed(folder)).collect()
}

/// Whether `upper` has all `inputs`, and no folder between it and `home` would do. `COPY . .` alone fits any folder.
fn holds(upper: &Path, home: &str, inputs: &[String]) -> bool {
    let below = home.split('/').next().unwrap_or_default();
    inputs.iter().all(|input| upper.join(input).exists())
        && inputs.iter().any(|input| !path::is_within(input, below))
}

impl Project {
    /// The existing files of variables, mounted files and folders of settings above `folder`. A folder of data is not among them.
    fn settings_above(&self, folder: &Path) -> Vec<String> {
        let is_above = |source: &str| {
            path::normalise(source) == Err(PathError::Parent) && !source.starts_with(['/', '~'])
        };
        let is_file = |source: &str| folder.join(source).is_file();

        let mut settings = Vec::new();
        for service in self.services.values() {
            settings.extend(service.env_files.iter().filter(|file| is_above(file) && is_file(file)).cloned());
            for mounted in service.host_mounts.iter().filter(|mounted| is_above(&mounted.mount.source)) {
                let source = &mounted.mount.source;
                let has_settings = host::expects_files(&mounted.target)
                    && host::contents(Some(folder), source) == Contents::Files;
                if has_settings || is_file(source) {
                    settings.push(source.clone());
                }
            }
        }
        settings
    }

    /// Refuses a new home if it changes the source of a writable mount, because the service would lose sight of its data.
    pub(super) fn check_home(&mut self, home: &str, before: Option<&v1::App>) {
        let Some(before) = before else { return };
        if before.stated.get(HOME_KEY).map_or("", String::as_str) == home {
            return;
        }

        for (name, service) in &self.services {
            let Some(earlier) = before.program.services.get(name) else { continue };
            for (target, mount) in &service.spec.mounts {
                if let Some(old) = earlier.mounts.get(target)
                    && !old.read_only
                    && old.source != mount.source
                {
                    let message = texts::upper_folder_moves_mount(&old.source, &mount.source);
                    self.report.refuse(&service.place, message, texts::upper_folder_needs_new_application());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_and_the_home_directory_are_never_allowed() {
        let allowed = |own: &'static str| allowed_folders(Path::new(own), Some(Path::new("/home/ana")));

        assert_eq!(
            allowed("/home/ana/desk/docker"),
            ["/home/ana/desk/docker", "/home/ana/desk"].map(Path::new)
        );
        assert_eq!(allowed("/home/docker"), [Path::new("/home/docker")]);
        assert_eq!(allowed_folders(Path::new("/docker"), None), [Path::new("/docker")]);
    }
}

//! Mounts of paths outside the project's folder, such as `/srv/desk`, `~/desk` and `../data`.
//!
//! Docker creates a missing folder, so a new installation starts with an empty one, and a volume can replace it. An
//! existing folder may hold a running installation's data, without which the application must not start. So a volume replaces
//! only a folder that is known to have nothing. The application's record then has `folder.PATH`, and later pushes keep
//! the volume from any computer.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use scp_client::v1::{self, AppServiceMount};

use super::{DockerName, Place, Project, database::INIT_DIRECTORY, mounts::VOLUME};
use crate::{advisor::Risk, path, texts};

const RECORD_PREFIX: &str = "folder.";
/// Whatever is in these directories belongs to the host's system.
const SYSTEM_TREES: &str = "/bin /boot /dev /lib /lib64 /proc /run /sbin /sys /usr/bin /usr/lib /usr/sbin /usr/share /usr/src \
    /var/lib/docker /var/run /var/log/journal /etc/ssl /etc/pki /etc/machine-id /etc/passwd /etc/group /etc/hosts /tmp/.X11-unix";
/// These belong to the host's system too, but an application can have a folder in them.
const SYSTEM_DIRECTORIES: &str =
    "/ /etc /home /media /mnt /opt /root /srv /tmp /usr /var /var/lib /var/log ~";
/// Stock images take their settings, pages or init scripts from these directories.
const SETTINGS_TREES: &str = "/docker-entrypoint.d /etc/apache2 /etc/caddy /etc/nginx/conf.d \
    /etc/nginx/templates /etc/prometheus /etc/traefik /usr/local/apache2 /usr/local/etc/haproxy /usr/share/nginx/html";
/// Vendors write these for the user to replace.
const PLACEHOLDERS: [&str; 4] = ["/path/to", "/your/path", "/my/own", "/some/path"];

/// A mount whose source is a path of Docker's host.
#[derive(Clone)]
pub(super) struct HostMount {
    pub target: String,
    pub mount: AppServiceMount,
    pub place: Place,
    /// An unset variable is part of the path, so Docker may have used another.
    pub is_incomplete: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Contents {
    Nothing,
    Files,
    Unknown,
}

/// Reports what the user's computer has at a path. `folder` is the project's folder there, which an upload lacks.
pub(super) fn contents(folder: Option<&Path>, source: &str) -> Contents {
    let local = match (folder, source.strip_prefix("~/")) {
        (None, _) if is_placeholder(source) => return Contents::Nothing,
        (None, _) => None,
        (Some(_), Some(rest)) => std::env::home_dir().map(|home| home.join(rest)),
        (Some(folder), None) => Some(folder.join(source)),
    };
    let Some(local) = local else { return Contents::Unknown };

    // A dangling link or an unreadable directory may lead to data.
    let is_absent = local.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    if is_absent || local.read_dir().is_ok_and(|mut entries| entries.next().is_none()) {
        Contents::Nothing
    } else {
        Contents::Files
    }
}

fn is_placeholder(source: &str) -> bool {
    PLACEHOLDERS.iter().any(|placeholder| path::is_within(source, placeholder))
}

/// The normal form of a path that starts at the root, at `~` or with `..`.
fn normalise(source: &str) -> Option<String> {
    if let Some(rest) = source.strip_prefix('/') {
        return Some(format!("/{}", path::normalise(rest.trim_start_matches('/')).ok()?));
    }
    if let Some(rest) = source.strip_prefix("~/") {
        return Some(path::join("~", &path::normalise(rest).ok()?));
    }

    let mut parts: Vec<&str> = Vec::new();
    for part in source.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." && parts.last().is_some_and(|last| *last != "..") {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    (parts.first() == Some(&"..") && parts.last() != Some(&"..")).then(|| parts.join("/"))
}

impl HostMount {
    /// The normalised source, if it can be an application's own folder.
    fn folder(&self) -> Option<String> {
        let source = normalise(&self.mount.source)?;
        let is_system = SYSTEM_TREES.split_whitespace().any(|tree| path::is_within(&source, tree))
            || SYSTEM_DIRECTORIES.split_whitespace().any(|directory| directory == source);
        (!is_system && !is_file(&self.target)).then_some(source)
    }
}

/// Whether a mount point's name is that of a file. Docker would mount an empty folder there, and the service would fail.
pub(super) fn is_file(target: &str) -> bool {
    let name = path::file_name(target);
    let extension = path::extension(name.trim_start_matches('.'));
    let is_extension = extension != "d" && extension.contains(|c: char| c.is_ascii_alphabetic());
    let is_like_caddyfile = name.starts_with(char::is_uppercase) && name.ends_with("file");
    is_extension || is_like_caddyfile || matches!(name, ".env" | ".htaccess" | ".htpasswd")
}

/// Whether a service reads what is mounted here, and does not fill it by itself.
pub(super) fn expects_files(target: &str) -> bool {
    is_file(target)
        || SETTINGS_TREES.split_whitespace().chain([INIT_DIRECTORY]).any(|tree| path::is_within(target, tree))
}

impl Project {
    /// Replaces the host's folders with volumes, or refuses them. Returns the entries for the application's record.
    pub(super) fn replace_host_folders(
        &mut self,
        contents: &dyn Fn(&str) -> Contents,
        before: Option<&v1::App>,
    ) -> BTreeMap<String, String> {
        let keys = before.into_iter().flat_map(|before| before.stated.keys());
        let mut folders: BTreeSet<String> =
            keys.filter_map(|key| key.strip_prefix(RECORD_PREFIX)).map(str::to_owned).collect();

        let mut stated = Vec::new();
        for (name, service) in &mut self.services {
            stated.extend(service.host_mounts.drain(..).map(|host| (name.clone(), host)));
        }

        let mut accepted = Vec::new();
        for (name, host) in stated {
            if let Some(source) = self.check_host_folder(&host, &folders, contents) {
                accepted.push((name, source, host));
            }
        }
        folders.extend(accepted.iter().map(|(_, source, _)| source.clone()));

        for (name, source, host) in &accepted {
            let is_written = accepted.iter().any(|(_, other, writer)| {
                !writer.mount.read_only && (path::is_within(source, other) || path::is_within(other, source))
            });
            if !is_written || source.starts_with("/etc/") || expects_files(&host.target) {
                let message = texts::host_folder_may_need_files(source);
                self.report.risk(
                    Risk::MissingFiles,
                    &host.place,
                    message,
                    texts::use_named_volume_for_data(),
                );
            }

            // A folder in another one is a part of that one's volume. The outermost sorts first.
            let root = folders.iter().find(|folder| path::is_within(source, folder)).unwrap_or(source);
            let source = format!("{}{}", self.volume_of_folder(root), &source[root.len()..]);
            let mount = AppServiceMount { kind: VOLUME.into(), source, ..host.mount.clone() };
            if let Some(service) = self.services.get_mut(name) {
                service.spec.mounts.insert(host.target.clone(), mount);
            }
        }

        folders.into_iter().map(|folder| (format!("{RECORD_PREFIX}{folder}"), VOLUME.to_owned())).collect()
    }

    /// Returns the normalised source if a volume can replace it, and reports the decision. `replaced` has the folders of earlier pushes.
    fn check_host_folder(
        &mut self,
        host: &HostMount,
        replaced: &BTreeSet<String>,
        contents: &dyn Fn(&str) -> Contents,
    ) -> Option<String> {
        let report = &mut self.report;
        let place = &host.place;
        let outside = texts::outside_compose_file_folder(&format!("{:?}", host.mount.source));
        let remedy = texts::use_named_volume_for_data();
        if host.is_incomplete {
            report.refuse(place, texts::host_path_has_unset_variable(&outside), texts::set_in_env_or_with());
            return None;
        }
        let Some(source) = host.folder() else {
            report.refuse(place, outside, remedy);
            return None;
        };

        let is_replaced = replaced.iter().any(|folder| path::is_within(&source, folder));
        match (is_replaced, contents(&source)) {
            (true, Contents::Files) => report.warn(place, texts::host_folder_files_not_pushed(&source), ""),
            (true, Contents::Nothing | Contents::Unknown) => {
                report.note(place, texts::host_folder_is_volume(&source));
            }
            (false, Contents::Nothing) if is_placeholder(&source) => {
                report.warn(
                    place,
                    texts::host_folder_is_placeholder(&source),
                    texts::host_folder_copy_data(),
                );
            }
            (false, Contents::Nothing) => {
                report.warn(place, texts::host_folder_is_empty(&source), texts::host_folder_copy_data());
            }
            (false, Contents::Files) => {
                report.refuse(
                    place,
                    texts::host_folder_may_have_data(&outside),
                    texts::host_folder_move_data(),
                );
                return None;
            }
            (false, Contents::Unknown) => {
                report.refuse(place, texts::host_folder_not_seen(&outside), remedy);
                return None;
            }
        }
        Some(source)
    }

    /// Returns the key of a folder's volume, which it declares if needed. The path is the volume's name.
    pub(super) fn volume_of_folder(&mut self, folder: &str) -> String {
        if let Some((key, _)) = self.volumes.iter().find(|(_, volume)| volume.name == folder) {
            return key.clone();
        }

        let words: Vec<&str> =
            folder.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
        let mut key = format!("host-{:.100}", words[words.len().saturating_sub(2)..].join("-"));
        while self.volumes.contains_key(&key) {
            key.push('_');
        }
        self.volumes.insert(key.clone(), DockerName { name: folder.to_owned(), is_explicit: true });
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_folder_of_the_application_can_be_replaced() {
        let cases = [
            ("/srv//desk/./a/", "/data", Some("/srv/desk/a")),
            ("~/desk", "/root/.config", Some("~/desk")),
            ("./s/../../../v", "/etc/app/conf.d", Some("../../v")),
            ("/var/log/desk", "/opt/desk-1.2", Some("/var/log/desk")),
            ("/srv/desk/a", "/etc/a.conf", None),
            ("/srv/desk/a", "/etc/caddy/Caddyfile", None),
            ("/srv/../lib/modules", "/m", None),
            ("/var/log", "/m", None),
            ("/", "/m", None),
            ("~/", "/m", None),
            ("~ana/desk", "/m", None),
            ("..", "/m", None),
            ("", "/m", None),
        ];
        for (source, target, expected) in cases {
            let mount = AppServiceMount { source: source.into(), ..AppServiceMount::default() };
            let host =
                HostMount { target: target.into(), mount, place: Place::default(), is_incomplete: false };
            assert_eq!(host.folder().as_deref(), expected, "{source}");
        }
    }

    #[test]
    fn an_upload_knows_only_that_a_placeholder_is_empty() {
        assert!(contents(None, "/path/to/config") == Contents::Nothing);
        assert!(contents(None, "/srv/desk") == Contents::Unknown);
    }
}

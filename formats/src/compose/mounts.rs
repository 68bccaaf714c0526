//! Volumes, bind mounts, secrets and configs, with their declarations at the top of a file.

use std::collections::BTreeMap;

use scp_client::v1::AppServiceMount;

use super::{
    DockerName, HostMount, Map, Node, Place, Reader,
    files::{EMPTY_FILE, FILE_KINDS},
    helpers, keys,
    report::items,
};
use crate::{advisor::Risk, path, texts};

pub(super) const VOLUME: &str = "volume";
pub(super) const PACKAGE: &str = "package";
pub(super) const TMPFS: &str = "tmpfs";
const BIND: &str = "bind";
/// A path outside the project's folder, about which a later step decides.
const HOST: &str = "host";
/// Where a host has the certificates of the CAs that it trusts.
const CA_PATHS: [&str; 2] = ["/etc/ssl/certs", "/etc/ssl/certs/ca-certificates.crt"];

/// A mount as the Compose file declares it, preceded by its path in the container.
type Stated = (String, AppServiceMount);

fn mount(kind: &str, source: &str) -> AppServiceMount {
    AppServiceMount { kind: kind.into(), source: source.into(), ..AppServiceMount::default() }
}

/// The host's folder that a volume's `driver_opts` bind, with its place in the file.
fn bound_folder(options: &mut Node) -> Option<(String, Place)> {
    let is_bind = options.text_of("o")?.split(',').any(|option| option.trim() == BIND);
    let device = options.get_mut("device")?;
    let folder = device.text()?;
    (is_bind && folder.starts_with(['/', '.'])).then(|| (folder.to_owned(), device.place.clone()))
}

impl Reader<'_> {
    pub(super) fn declarations(&mut self, top: &mut Map) {
        self.declare_volumes(top);
        self.declare_networks(top);
        self.declare_files(top);
    }

    fn declare_volumes(&mut self, top: &mut Map) {
        let report = &mut self.report;
        let project = self.variables.get("COMPOSE_PROJECT_NAME").cloned().unwrap_or_default();
        let mut names = BTreeMap::new();
        for (name, node) in report.map(top.remove("volumes")) {
            if name.starts_with('.') || !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
            {
                report.expected(&node.place, texts::volume_name_with_letters_digits());
            }

            let explicit_name = node.text_of("name").map(str::to_owned);
            let is_explicit = explicit_name.is_some();
            let docker_name = explicit_name.unwrap_or_else(|| format!("{project}_{name}"));
            if let Some(other) = names.insert(docker_name.clone(), name.clone()) {
                report.refuse(&node.place, texts::has_same_name_as(&other), texts::use_only_one_two());
            }

            let mut keys = report.map(Some(node));
            keys.remove("name");
            keys.retain(|key, node| key != "driver" || node.text() != Some("local"));
            if let Some((folder, place)) = keys.get_mut("driver_opts").and_then(bound_folder)
                && !self.gaps.contains(&place.position())
            {
                keys.remove("driver_opts");
                self.bound_volumes.insert(name.clone(), folder);
            }
            report.remaining(keys, keys::VOLUME);
            self.volumes.insert(name, DockerName { name: docker_name, is_explicit });
        }
    }

    fn declare_networks(&mut self, top: &mut Map) {
        let report = &mut self.report;
        for (key, node) in report.map(top.remove("networks")) {
            let mut keys = report.map(Some(node));
            if report.flag(keys.remove("internal")) == Some(true) {
                self.internal_networks.insert(key.clone());
            }
            if let Some(name) = report.text(keys.remove("name")) {
                self.networks.insert(key, name);
            }
            report.remaining(keys, keys::NETWORK);
        }
    }

    /// Returns a service's mounts by their targets, and those of the host's paths apart.
    pub(super) fn mounts(&mut self, keys: &mut Map) -> (BTreeMap<String, AppServiceMount>, Vec<HostMount>) {
        let mut stated: Vec<(Place, Option<Stated>)> = Vec::new();
        for mut item in items(keys.remove("volumes")) {
            let mut place = item.place.clone();
            if let Some(source) = item.get_mut("source") {
                place.line = source.place.line;
            }
            if helpers::docker_socket(&item).is_some() && helpers::is_socket_optional(keys) {
                self.report.risk(Risk::ServerAccess, &place, texts::socket_left_out(), "");
                continue;
            }

            let read = match item.text() {
                Some(text) => self.short_mount(text, &place),
                None => Some(self.long_mount(item)),
            };
            stated.push((place, read));
        }

        for item in items(keys.remove(TMPFS)) {
            let text = item.text().unwrap_or_default();
            let (target, options) = text.split_once(':').unwrap_or((text, ""));
            if !options.is_empty() {
                self.report.note(&item.place, texts::options_ignored());
            }
            stated.push((item.place.clone(), Some((target.to_owned(), mount(TMPFS, "")))));
        }

        for (kind, directory) in FILE_KINDS {
            for item in items(keys.remove(kind)) {
                stated.push((item.place.clone(), self.file_mount(item, kind, directory)));
            }
        }

        // Only the last mount of a target is checked, so an override file can replace a refused one.
        let mut last = BTreeMap::new();
        for (place, read) in stated {
            let Some((target, mount)) = read else { continue };
            match path::normalise(target.trim_start_matches('/')) {
                Ok(path) if target.starts_with('/') && !path.is_empty() => {
                    last.insert(format!("/{path}"), (place, mount));
                }
                _ => self.report.expected(&place, texts::absolute_path_as_target_such()),
            }
        }

        let mut mounts = BTreeMap::new();
        let mut host_mounts = Vec::new();
        for (target, (place, mount)) in last {
            let Some(mount) = self.check_mount(&target, mount, &place) else { continue };
            if mount.kind == HOST {
                let is_incomplete = self.gaps.contains(&place.position());
                host_mounts.push(HostMount { target, mount, place, is_incomplete });
            } else {
                mounts.insert(target, mount);
            }
        }
        (mounts, host_mounts)
    }

    fn short_mount(&mut self, text: &str, place: &Place) -> Option<Stated> {
        let parts: Vec<&str> = text.split(':').collect();
        let (source, target, options) = match parts[..] {
            [target] => ("", target, "rw"),
            [source, target] if !source.is_empty() => (source, target, "rw"),
            [source, target, options] if !source.is_empty() => (source, target, options),
            _ => {
                self.report.expected(place, texts::source_target_or_source_target());
                return None;
            }
        };

        let mut mount = mount(if source.starts_with(['.', '/', '~']) { BIND } else { VOLUME }, source);
        for option in options.split(',') {
            match option {
                "ro" | "rw" => mount.read_only = option == "ro",
                "nocopy" => mount.no_copy = true,
                _ => self.report.note(place, texts::option_ignored(&option)),
            }
        }

        Some((target.to_owned(), mount))
    }

    fn long_mount(&mut self, item: Node) -> Stated {
        let report = &mut self.report;
        let mut keys = report.map(Some(item));
        let [kind, source, target] =
            ["type", "source", "target"].map(|key| report.text(keys.remove(key)).unwrap_or_default());

        let mut options = report.map(keys.remove(VOLUME));
        let subpath = report.parsed(options.remove("subpath"), texts::path_within_volume(), |text| {
            path::normalise(text).ok()
        });
        let mount = AppServiceMount {
            kind,
            source: path::join(&source, &subpath.unwrap_or_default()),
            read_only: report.flag(keys.remove("read_only")).unwrap_or_default(),
            no_copy: report.flag(options.remove("nocopy")).unwrap_or_default(),
        };

        report.remaining(keys, keys::MOUNT);
        report.remaining(options, keys::MOUNT);
        (target, mount)
    }

    fn file_mount(&mut self, item: Node, kind: &str, directory: &str) -> Option<Stated> {
        let place = item.place.clone();
        let mut keys = self.report.long_form(item, "source");
        let name = self.report.text(keys.remove("source")).unwrap_or_default();
        let target = self.report.text(keys.remove("target")).unwrap_or_else(|| name.clone());
        self.report.remaining(keys, keys::MOUNT);

        let Some(file) = self.files.get(&format!("{kind}/{name}")) else {
            let remedy = texts::create_file_declare_under_top(&kind);
            self.report.refuse(&place, texts::has_no_file_in_compose(&name), remedy);
            return None;
        };

        let target = if target.starts_with('/') { target } else { format!("{directory}/{target}") };
        Some((target, AppServiceMount { read_only: true, ..mount(BIND, file) }))
    }

    /// Returns the mount as a push sends it, or reports why it is ignored or refused.
    fn check_mount(
        &mut self,
        target: &str,
        mount: AppServiceMount,
        place: &Place,
    ) -> Option<AppServiceMount> {
        let report = &mut self.report;
        let source = mount.source.as_str();
        let is_system = ["/proc", "/sys", "/dev"].iter().any(|reserved| path::is_within(target, reserved));
        let is_run = matches!(target, "/run" | "/var/run");

        let inside =
            if !source.is_empty() && !source.starts_with('~') { path::normalise(source).ok() } else { None };
        let kind = mount.kind.as_str();

        // The sandbox provides some targets itself.
        if kind == BIND && inside.is_none() && matches!(target, "/etc/localtime" | "/etc/timezone") {
            report.note(place, texts::ignored_because(&texts::each_service_has_time_zone()));
            return None;
        }
        if kind == BIND && source == "/dev/urandom" && matches!(target, "/dev/random" | "/dev/urandom") {
            report.note(place, texts::ignored_because(&texts::sandbox_has_random_devices()));
            return None;
        }
        if kind == BIND && mount.read_only && source == target && CA_PATHS.contains(&target) {
            report.warn(place, texts::ignored_because(&texts::service_trusts_own_cas()), "");
            return None;
        }
        let is_shared_memory = target == "/dev/shm" && (kind == TMPFS || source == target);
        if is_shared_memory || kind == TMPFS && is_run {
            report.note(place, texts::ignored_because_temporary_in_every(&target));
            return None;
        }
        if is_system || is_run {
            let remedy = texts::remove_if_service_works_without();
            report.refuse(place, texts::nothing_can_be_mounted_at(&target), remedy);
            return None;
        }

        let volume = source.split('/').next().unwrap_or_default();
        if kind == VOLUME
            && let Some(folder) = self.bound_volumes.get(volume)
        {
            let source = format!("{folder}{}", &source[volume.len()..]);
            return Some(AppServiceMount { kind: HOST.into(), source, ..mount });
        }

        match (kind, inside) {
            (TMPFS, _) => return Some(AppServiceMount { source: String::new(), ..mount }),
            (VOLUME, Some(source)) if self.volumes.contains_key(volume) => {
                return Some(AppServiceMount { source, ..mount });
            }
            (VOLUME, _) if source.is_empty() => return Some(mount),
            (VOLUME, _) => {
                report.refuse(place, texts::volume_not_declared(&source), texts::add_top_level_key_volumes())
            }
            (BIND, Some(source)) => return Some(AppServiceMount { kind: PACKAGE.into(), source, ..mount }),
            (BIND, None) if source.ends_with(".sock") => {
                report.refuse(place, texts::socket_server(&source), texts::remove_mount_or_service_city())
            }
            (BIND, None) if source == "/dev/null" && mount.read_only => {
                return Some(AppServiceMount { kind: PACKAGE.into(), source: EMPTY_FILE.into(), ..mount });
            }
            // A bind mount hides the image's files.
            (BIND, None) => return Some(AppServiceMount { kind: HOST.into(), no_copy: true, ..mount }),
            _ => report.expected(place, texts::volume_bind_or_tmpfs_as()),
        }

        None
    }
}

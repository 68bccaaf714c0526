//! Finds processes that still use code which an update of the server's packages has replaced.

use std::{fs, time::SystemTime};

use rustix::process::Pid;

/// When dpkg last changed a package.
pub fn packages_changed_at() -> Option<SystemTime> {
    fs::metadata("/var/lib/dpkg/status").and_then(|file| file.modified()).ok()
}

/// Whether a process uses a replaced program, library or JAR. This reads all its mappings and descriptors, so call it seldom.
pub fn is_used_by(pid: Pid) -> bool {
    is_used_below(pid, "/usr/")
}

fn is_used_below(pid: Pid, dir: &str) -> bool {
    let is_replaced = |path: &str| path.starts_with(dir) && path.ends_with(" (deleted)");
    let maps = fs::read_to_string(format!("/proc/{}/maps", pid.as_raw_nonzero())).unwrap_or_default();
    let mut mapped = maps.lines().filter_map(|line| line.get(line.find('/')?..));

    // The JVM keeps JARs open without mapping them.
    let descriptors =
        fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero())).into_iter().flatten().flatten();
    let mut open = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    mapped.any(is_replaced)
        || open.any(|path| path.to_str().is_some_and(|text| text.contains(".jar") && is_replaced(text)))
}

/// Caches [`is_used_by`] until the process or the server's packages change.
#[derive(Debug, Default)]
pub struct Cache {
    key: Option<(Pid, Option<SystemTime>)>,
    is_used: bool,
}

impl Cache {
    pub fn is_used_by(&mut self, pid: Pid) -> bool {
        let key = Some((pid, packages_changed_at()));
        if self.key != key {
            *self = Self { key, is_used: is_used_by(pid) };
        }
        self.is_used
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_jar_counts_while_it_is_open() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().canonicalize().unwrap();
        let is_used = || is_used_below(rustix::process::getpid(), dir.to_str().unwrap());
        let jar = fs::File::create(dir.join("catalina.jar")).unwrap();
        assert!(!is_used());

        fs::remove_file(dir.join("catalina.jar")).unwrap();
        assert!(is_used());

        drop(jar);
        assert!(!is_used());
    }
}

//! Detects that another program has written to a file while one of our processes has it open.
//!
//! The process inherits an inotify descriptor and never reads it. The kernel queues an event there when anybody else closes the
//! file after opening it for writing. So the evidence lasts as long as the process, and no watcher has to be running.

use std::{fs, io, os::fd::OwnedFd, path::Path};

use rustix::{
    fs::inotify::{self, CreateFlags, WatchFlags},
    process::{PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};

use crate::process::{self, HELD_FD};

/// The setting that limits inotify instances. The kernel's default of 128 is shared by all of root's
/// programs, and each replica takes one.
const INSTANCES_LIMIT: &str = "/proc/sys/fs/inotify/max_user_instances";
const INSTANCES_MIN: u32 = 8192;

/// Creates a tripwire (an inotify watch) on a file, for [`process::start_holding`].
pub fn set(file: &Path) -> io::Result<OwnedFd> {
    let limit = fs::read_to_string(INSTANCES_LIMIT).ok().and_then(|text| text.trim().parse::<u32>().ok());
    if limit.is_some_and(|limit| limit < INSTANCES_MIN) {
        // If this fails, `init` below fails once the limit is reached.
        let _ = fs::write(INSTANCES_LIMIT, INSTANCES_MIN.to_string());
    }

    let tripwire = inotify::init(CreateFlags::CLOEXEC)?;
    inotify::add_watch(&tripwire, file, WatchFlags::CLOSE_WRITE)?;
    Ok(tripwire)
}

/// Whether the process of this pid file holds a tripwire that was triggered. A process of an older release holds none.
pub fn is_triggered(pid_file: &Path) -> bool {
    let queued = || {
        let pid = process::find(pid_file)?;
        let held = fs::read_link(format!("/proc/{}/fd/{HELD_FD}", pid.as_raw_nonzero())).ok()?;
        let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        if held != Path::new("anon_inode:inotify") {
            return None;
        }
        rustix::io::ioctl_fionread(pidfd_getfd(process, HELD_FD, PidfdGetfdFlags::empty()).ok()?).ok()
    };
    queued().is_some_and(|bytes| bytes > 0)
}

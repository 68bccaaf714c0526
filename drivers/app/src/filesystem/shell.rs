//! Keeps variables such as `MAIL-FROM`, which Debian's `sh` (dash) does not pass on to the programs that it starts.
//!
//! Bash passes them on, so it becomes the `sh` of an instance that has one. Starting only the first command with bash would
//! not do, because npm, Tomcat's script and an application's own scripts start `sh` again.

use std::{io, os::unix::fs::MetadataExt};

use scp_model::app::{order::EnsureInstance, service::variables};
use scp_sandbox::Bind;

use crate::tree::Tree;

/// Whether the `sh` among these programs would drop a variable, and bash is there to replace it.
pub(super) fn needs_bash(order: &EnsureInstance, programs: &Tree) -> bool {
    let own = variables(&order.env, order.service.as_ref());
    let inode = |path: &str| programs.file(path).and_then(|file| file.metadata()).ok().map(|file| file.ino());

    own.keys().any(|name| name.contains(['-', '.']))
        && inode("bin/sh").is_some_and(|shell| Some(shell) == inode("bin/dash"))
        && programs.has("bin/bash")
}

/// Replaces `sh` in a root that has the node's `/usr`, which is read-only.
pub(super) fn bash_of_node() -> Bind {
    Bind { from: "/usr/bin/bash".into(), to: "/usr/bin/dash".into() }
}

/// Replaces `sh` in any other root.
pub(super) fn link_bash(root: &Tree) -> io::Result<()> {
    root.link("bin/sh", "/bin/bash")
}

//! Replaces a replica's process that runs the program from before an upgrade.
//!
//! ```text
//!  with a head    announce the switch ─▶ the process stores everything, and ends ─▶ start the new one ─▶ serve the head
//!  without one    the process stores its checksums ─▶ end it ─▶ the agent starts the new one
//! ```
//! A head waits for an announced switch, so the replica stays in sync. A replica inside a running head is replaced with that
//! head, and a qcow2 replica by its conversion.
//!
//! # Failure paths
//! - A backup or a conversion reads the replica: the old process continues, and the caller tries again.
//! - `scpd` exits between two steps, or the new process fails: the agent starts the replica as after a crash.

use std::{fs, io, path::Path};

use scp_host::{
    file::{ignore_missing, write_private},
    process,
    supervisor::Supervised,
};
use scp_model::{ResourceId, op::Serves};

use super::{end_daemon, is_hosted, is_serving, request, start_process, status};
use crate::{
    copy::{self, Turn},
    daemon::control::{self, Request},
    frozen,
    paths::Paths,
};

fn runs_other_program(paths: &Paths, volume: ResourceId, program: &Path) -> bool {
    is_serving(paths, volume) && Supervised::at(paths.copy_pid(volume)).is_outdated(program)
}

/// Whether the replica has a process of its own that runs another file than `program`.
pub(crate) fn is_due(paths: &Paths, volume: ResourceId, program: &Path) -> bool {
    runs_other_program(paths, volume, program) && !is_hosted(paths, volume)
}

/// Fails unless the replica is served, and not by an older program than the caller's. Its head must have reconnected.
pub(crate) fn ensure_done(paths: &Paths, volume: ResourceId) -> io::Result<()> {
    if runs_other_program(paths, volume, Path::new("/proc/self/exe")) {
        return Err(io::Error::other("its process is from before the upgrade"));
    }

    let is_running = process::find(&paths.copy_pid(volume)).is_some();
    let is_open = !is_serving(paths, volume) || status(paths, volume).is_some();
    let awaits_head = copy::served(paths, volume).is_some() && paths.switching(volume).exists();
    if !is_running || !is_open || awaits_head {
        return Err(io::Error::other("it is not served yet"));
    }

    Ok(())
}

/// Blocks its thread on the disk.
pub(crate) async fn run(paths: &Paths, volume: ResourceId, program: &Path) -> io::Result<()> {
    let _turn = Turn::take(paths, volume).await?;
    if !is_due(paths, volume, program) {
        return Ok(());
    }
    if frozen::is_frozen(paths, volume) {
        return Err(io::Error::other("the replica is being read"));
    }

    match copy::served(paths, volume) {
        Some(head) => switch(paths, volume, program, head).await,
        None => {
            request(paths, volume, Request::Clean).await?;
            end_daemon(paths, volume).await
        }
    }
}

async fn switch(paths: &Paths, volume: ResourceId, program: &Path, head: Serves) -> io::Result<()> {
    write_private(paths.switching(volume), "")?;
    let answer = control::send(&paths.copy_control(volume), &Request::HandOver(head.epoch)).await;
    if answer.is_err() {
        ignore_missing(fs::remove_file(paths.switching(volume)))?;
    }

    let opening = answer?.ok_or_else(|| io::Error::other("the replica was not handed over"))?;
    process::wait_for_end(&paths.copy_pid(volume)).await?;

    // Record that nothing is open or served, so that the agent repeats a start that is interrupted.
    write_private(paths.running(volume).join("serves"), "")?;
    ignore_missing(fs::remove_file(paths.copy_status(volume)))?;

    start_process(paths, volume, program, opening).await?;
    copy::serve(paths, volume, Some(head)).await
}

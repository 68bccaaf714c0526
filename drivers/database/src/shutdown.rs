//! Shuts down all engines of a server before it powers off, so that they start without crash recovery.
//!
//! It needs only the runtime directory, so it also works after `scpd` has stopped: `scpd database-stop /run/scp/databases`.

use std::{fs, io, path::Path};

use futures::future::join_all;
use rustix::process::{Signal, kill_process};
use scp_host::process;

use crate::{
    clients,
    engine::{self, SHUTDOWN_TIMEOUT, vitals::Vitals},
    mariadb, storage,
};

/// First argument that makes the executable stop the engines.
pub(crate) const COMMAND: &str = "database-stop";

/// Stops all engines. The driver must not be managing any member, or it would start that member's engine again.
pub(crate) async fn stop_engines(run: &Path) -> io::Result<()> {
    let members: Vec<_> =
        fs::read_dir(run).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    join_all(members.iter().map(|dir| stop_engine(dir)).collect::<Vec<_>>()).await.into_iter().collect()
}

async fn stop_engine(dir: &Path) -> io::Result<()> {
    let vitals = Vitals { pid: dir.join("engine.pid"), data: dir.join("data") };
    if fs::remove_file(dir.join("write")).is_ok() {
        clients::let_finish(dir).await;
    }

    let Some(pid) = process::find(&vitals.pid) else { return Ok(()) };
    let is_mariadb = fs::read_to_string(dir.join("door"))?.starts_with(&format!("{} ", mariadb::PORT));
    // With either signal, a session whose commit waits for a replica is closed without an acknowledgement.
    // PostgreSQL gets SIGINT, because after SIGTERM it would wait for its clients.
    let _ = kill_process(pid, if is_mariadb { Signal::TERM } else { Signal::INT });
    let mut ended = None;

    // Wait several times, because PostgreSQL looks stalled while it waits ten seconds for a replica whose
    // server is already off.
    for _ in 0..3 {
        ended = vitals.while_working(SHUTDOWN_TIMEOUT, engine::gone(&vitals.pid)).await;
    }
    storage::health::sync(&vitals.data).await?;
    ended.ok_or_else(|| {
        io::Error::other(format!("the engine of {} hangs, and will recover at its next start", dir.display()))
    })
}

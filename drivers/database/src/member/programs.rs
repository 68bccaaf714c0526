//! Which programs a member's engine runs, and when it restarts for newer ones.

use std::{io, time::Duration};

use scp_model::{Digest, op::EnsureMember};
use scp_sandbox::Root;
use tokio::{task::spawn_blocking, time::Instant};

use super::RunningMember;
use crate::version::{Programs, Sources};

/// How long to wait for the engine's root file system. Fetching and unpacking it takes seconds, or minutes on
/// a busy server with a slow link.
const ROOT_AWAITED_FOR: Duration = Duration::from_secs(300);

fn revision(root: &Root) -> Option<Digest> {
    root.digest()?.parse().ok()
}

impl RunningMember {
    async fn sources(&self, order: &EnsureMember, version: &str) -> io::Result<Sources> {
        let links = self.place.paths.roots();
        let engine = order.engine;
        let major = version.to_owned();
        Ok(spawn_blocking(move || Sources::find(&links, engine, &major)).await?)
    }

    /// Finds the programs with which to start the engine. Fails with `WouldBlock` while they are still being
    /// fetched.
    pub(super) async fn find_programs(
        &mut self,
        order: &EnsureMember,
        version: &str,
    ) -> io::Result<Programs> {
        let sources = self.sources(order, version).await?;
        let is_late = self.awaits_root_since.is_some_and(|since| since.elapsed() > ROOT_AWAITED_FOR);
        if let Some(programs) = sources.choose(order, version, is_late) {
            self.awaits_root_since = None;
            return Ok(programs);
        }

        self.awaits_root_since.get_or_insert_with(Instant::now);
        let why = format!(
            "its server does not have {} {version} yet. See the build: scpctl app runtime list",
            order.engine.product()
        );
        Err(io::Error::new(if is_late { io::ErrorKind::NotFound } else { io::ErrorKind::WouldBlock }, why))
    }

    /// Whether the engine cannot start only because its root file system is still being fetched.
    pub(super) fn is_root_expected(&self) -> bool {
        self.awaits_root_since.is_some_and(|since| since.elapsed() <= ROOT_AWAITED_FOR)
    }

    /// The programs of an engine that is running.
    pub(super) fn running_programs(&mut self, order: &EnsureMember) -> Programs {
        let root = self.place.sandboxes.root_of(&self.place.sandbox()).unwrap_or_else(Root::of_node);
        let version = Some(self.note().version.clone()).filter(|version| !version.is_empty());
        Programs { version: version.unwrap_or_else(|| order.version.clone()), root }
    }

    /// Records whether the node has the requested revision of the root file system while the engine runs on
    /// another, and whether the member can use that revision.
    pub(super) async fn check_for_update(&mut self, order: &EnsureMember) {
        let running = self.site.as_ref().and_then(|site| revision(&site.programs.root));
        let wanted = order.update_to.filter(|wanted| running != Some(*wanted));
        let sources = if wanted.is_some() { self.sources(order, &order.version).await.ok() } else { None };
        let is_here = sources.as_ref().is_some_and(|sources| sources.newest().and_then(revision) == wanted);
        let chosen = sources.and_then(|sources| sources.choose(order, &order.version, true));
        self.has_new_root = chosen.is_some_and(|chosen| revision(&chosen.root) == wanted);
        self.refused_root = if is_here && !self.has_new_root { wanted } else { None };
    }

    /// Whether an update of the node's packages has replaced the program that runs, or one of its libraries.
    pub(super) fn has_new_program(&mut self) -> bool {
        self.site.as_ref().is_some_and(|site| site.is_outdated(&mut self.libraries))
    }
}

//! Runs each member on a thread of its own. A member reads and syncs files, and a slow or hung disk must hold up neither Raft nor
//! other members.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use scp_model::{Fact, fact::MemberRun, op::EnsureMember};
use tokio::{runtime, sync::watch, task::AbortHandle, time::sleep};

use super::Tells;
use crate::{place::MemberHome, storage::health, texts};

const CLEANUP_POLL: Duration = Duration::from_secs(1);

/// The thread that runs a member until this is dropped. The engine keeps running afterwards.
pub(crate) struct MemberThread {
    member: AbortHandle,
    /// Task that detects a hung disk. It uses the caller's runtime, as the member's thread may be blocked.
    disk_watch: AbortHandle,
}

impl Drop for MemberThread {
    fn drop(&mut self) {
        self.member.abort();
        self.disk_watch.abort();
    }
}

impl MemberThread {
    pub(crate) fn start(
        place: MemberHome,
        orders: watch::Receiver<Arc<EnsureMember>>,
        tells: Tells,
    ) -> io::Result<Self> {
        let at = place.paths.mounted(place.database);
        let is_disk_hung = Arc::<AtomicBool>::default();
        let facts = tells.facts.clone();
        let said = tells.said.clone();
        let member = spawn(super::run::run(place, orders, tells, is_disk_hung.clone()))?;

        let disk_watch = tokio::spawn(health::watch_for_hang(at, move |is_hung| {
            is_disk_hung.store(is_hung, Ordering::Relaxed);
            if is_hung {
                said.send_modify(|fact| fact.run = MemberRun::Failing(texts::disk_completed_no_request()));
                let _ = facts.try_send(Fact::Member(said.borrow().clone()));
            }
        }));
        Ok(Self { member, disk_watch: disk_watch.abort_handle() })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.member.is_finished()
    }

    /// Stops the member's loop, and waits until it has ended.
    pub(crate) async fn stop(&self) {
        self.member.abort();
        while !self.is_finished() {
            sleep(crate::engine::LOOK_EVERY).await;
        }
    }
}

/// A runtime that can be dropped inside another one, as happens if its thread cannot be created. A normal
/// drop would panic there.
struct OwnRuntime(Option<runtime::Runtime>);

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

fn spawn(work: impl Future<Output = ()> + Send + 'static) -> io::Result<AbortHandle> {
    let runtime = runtime::Builder::new_current_thread().enable_all().thread_name("member-io").build()?;
    let task = runtime.spawn(work);
    let handle = task.abort_handle();
    let own = OwnRuntime(Some(runtime));
    std::thread::Builder::new().name("member".into()).spawn(move || {
        let runtime = own.0.as_ref().expect("only a drop takes the runtime");
        runtime.block_on(async {
            drop(task.await);
            // Wait for remaining tasks. A test restore, for example, cleans up after its member is gone.
            while runtime.metrics().num_alive_tasks() > 0 {
                sleep(CLEANUP_POLL).await;
            }
        });
    })?;
    Ok(handle)
}

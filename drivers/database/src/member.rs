//! Reconciles a database member on this node: moves it to its assigned role step by step, and monitors it continuously.
//!
//! ```text
//!  nothing ─create─▶ primary ◀──promote── replica ◀─copy── nothing
//!                       └─────stop, rewind───▲
//! ```
//! Each iteration observes the member and performs the missing steps. A role change cancels the current iteration at any point;
//! interrupted steps start again.
//!
//! # Guarantees
//! - Clients are admitted only when the member accepts writes and knows which replicas must acknowledge each write.
//! - [`Followers`] decides when to report that a replica's acknowledgement is no longer required.
//! - A member whose data is lost does not create an empty database in its place.
//! - A member with outdated data (see [`sequence`]) accepts no writes and reports no position until it is cloned again.
//! - A former primary's diverged transactions are saved before they are discarded.

mod created;
mod disk;
mod dormant;
mod lead;
mod monitor;
mod pace;
mod programs;
mod replica;
mod restore;
mod run;
mod sequence;
mod staleness;
mod thread;
mod tuning;
mod upgrade;
mod watchdog;

use std::{io, sync::Arc, time::Duration};

use scp_host::{
    file::{make_dir, replace},
    process,
};
use scp_model::{
    Fact, Timestamp,
    database::{
        MemberHealth, Position,
        followers::{Followers, ReplicationSpec},
        upgrade::{Period, UpgradeReport},
    },
    fact::{MemberFact, MemberRun},
    op::{EnsureMember, Role},
};
use scp_sandbox::{Root, Sandbox, USER};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
    time::Instant,
};

pub(crate) use self::thread::MemberThread;
use self::{
    created::CreatedSchemas, disk::DiskState, monitor::Monitor, pace::Pace, replica::Outage,
    sequence::Sequence, tuning::Tuning, watchdog::Watchdog,
};
use crate::{
    backup::{Keeper, Standby},
    engine::{Engine, Mode, Seen, Site, engine_of},
    engine_log,
    place::{MemberHome, Note},
    proof, storage, texts,
};

/// A primary whose crash recovery takes longer reports that it fails, so that a replica takes over. Its recovery continues.
const RECOVERY_AWAITED_FOR: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_secs(1);
/// Delay before retrying users, databases and extensions that could not be applied. The missing part may have
/// been installed since.
const SETTLE_EVERY: Duration = Duration::from_secs(10);

/// The recipients of a member's reports.
pub(crate) struct Tells {
    pub(crate) facts: mpsc::Sender<Fact>,
    pub(crate) said: watch::Sender<MemberFact>,
    pub(crate) engine: watch::Sender<Option<Arc<dyn Engine>>>,
}

fn is_same_role(a: &Role, b: &Role) -> bool {
    std::mem::discriminant(a) == std::mem::discriminant(b)
}

struct RunningMember {
    place: MemberHome,
    note: Option<Note>,
    /// Tracks which replicas follow this primary and must acknowledge its commits. `None` until first use.
    followers: Option<Followers>,
    /// The generation of the spec whose users and databases were last applied completely. The next two fields
    /// say why a later attempt failed, and when to retry.
    settled: u64,
    warning: Option<String>,
    settle_at: Instant,
    /// Whether the spec was applied since the engine started and admitted clients. That also resumes the engine's background work, and
    /// does what had to wait for a replica.
    is_engine_settled: bool,
    /// See [`MemberHealth::has_unlogged_tables`].
    has_unlogged_tables: bool,
    created: CreatedSchemas,
    /// The member's role in the last iteration of its loop.
    role: Role,
    /// When this member, whose log may lack acknowledged commits, halted so that the members' log positions
    /// can be compared to choose a primary.
    compared_since: Option<Instant>,
    outage: Option<Outage>,
    sequence: Sequence,
    /// Whether the other members have been queried for this member's highest sequence number, which shows
    /// whether its data was replaced by an older copy.
    has_recalled: bool,
    /// The member's data is older than what it had acknowledged.
    is_stale: bool,
    /// Whether the engine has been seen to have replayed all of its local log since it started.
    has_read_log: bool,
    /// The end of the log of a replica that was stopped because it accepts no queries.
    log_end: Option<Position>,
    monitor: Monitor,
    pace: Pace,
    /// Whether the engine needs a restart as a replica, usually for an updated package. See [`MemberHealth::is_outdated`].
    is_outdated: bool,
    /// Whether the node has the requested revision of the member's root file system, while the engine still
    /// runs on another revision.
    has_new_root: bool,
    refused_root: Option<scp_model::Digest>,
    libraries: scp_host::replaced::Cache,
    awaits_root_since: Option<Instant>,
    upgrade_report: Option<UpgradeReport>,
    tuning: Tuning,
    disk: DiskState,
    /// When the primary learned that it has to restart its engine.
    restart_since: Option<Instant>,
    /// When a newly started primary began to keep clients waiting.
    held_since: Option<Instant>,
    bringing: Option<JoinHandle<()>>,
    /// The task that writes a checkpoint before a primary requests a switchover.
    flushing: Option<JoinHandle<()>>,
    /// Whether a program is creating the member's data, or was doing so when the loop's iteration was
    /// interrupted.
    is_making: bool,
    /// The member has reported that it is starting, so no earlier failure stays visible during a long
    /// restore.
    has_announced_restore: bool,
    /// When this process restored the member's data, until its backups begin.
    restored_at: Option<Instant>,
    /// Whether an untracked engine process may be running, because a start was interrupted before its pid was recorded.
    may_have_strays: bool,
    begun: Instant,
    site: Option<Site>,
    engine: Option<Arc<dyn Engine>>,
    /// The backup task. Present while the member accepts writes.
    keeper: Option<Keeper>,
    /// The task that retains log for the archive. Present while the member follows a primary.
    standby: Option<Standby>,
    /// The engine's watchdog. Present while the member has data, so not during a restore or a copy.
    watchdog: Option<Watchdog>,
}

impl RunningMember {
    fn new(place: MemberHome) -> Self {
        Self {
            sequence: Sequence::new(&place.paths.mounted(place.database)),
            place,
            note: None,
            followers: None,
            settled: 0,
            warning: None,
            settle_at: Instant::now(),
            is_engine_settled: false,
            has_unlogged_tables: false,
            created: CreatedSchemas::default(),
            role: Role::Halted,
            compared_since: None,
            outage: None,
            has_recalled: false,
            is_stale: false,
            has_read_log: false,
            log_end: None,
            monitor: Monitor::default(),
            pace: Pace::new(),
            is_outdated: false,
            has_new_root: false,
            refused_root: None,
            libraries: scp_host::replaced::Cache::default(),
            awaits_root_since: None,
            upgrade_report: None,
            tuning: Tuning::default(),
            disk: DiskState::default(),
            restart_since: None,
            held_since: None,
            bringing: None,
            flushing: None,
            is_making: false,
            has_announced_restore: false,
            restored_at: None,
            may_have_strays: true,
            begun: Instant::now(),
            site: None,
            engine: None,
            keeper: None,
            standby: None,
            watchdog: None,
        }
    }

    async fn turn(&mut self, order: &EnsureMember) -> io::Result<MemberRun> {
        if !is_same_role(&self.role, &order.role) {
            self.role = order.role.clone();
            self.outage = None;
            self.monitor = Monitor::default();
            self.standby = None;
            self.is_outdated = false;
            self.has_unlogged_tables = false;
            self.created = CreatedSchemas::default();
        }

        self.read_note(order)?;
        self.settle_version(order)?;

        if self.has_former_data(order) {
            self.stop_former_engine(order).await?;
        }

        if self.pace.begin_inspection() || !self.engine.as_ref().is_some_and(|engine| engine.is_running()) {
            match self.inspect(order).await {
                Err(_) if self.is_root_expected() => return Ok(MemberRun::Starting),
                inspected => inspected?,
            }
        }

        if self.convert_if_due(order).await? {
            return Ok(MemberRun::Starting);
        }

        let engine = self.shared_engine();
        self.update_verification(&*engine, order)?;

        let is_unverified = self.note().is_unverified;
        match &order.role {
            Role::Primary { .. } if is_unverified => self.halt(&*engine, order).await,
            Role::Primary { acks, confirmed, others, may_be_alone, .. } => {
                if order.is_restoring && !self.has_announced_restore {
                    self.has_announced_restore = true;
                    return Ok(MemberRun::Starting);
                }
                let seen = self.make_primary(&*engine, order).await?;
                let revision = order.revision;
                let may_be_alone = *may_be_alone;
                let wanted = ReplicationSpec { revision, acks, confirmed, others, may_be_alone };
                self.lead(&*engine, order, &wanted, seen).await
            }
            Role::Replica { is_needed, .. } => {
                self.keeper = None;
                self.held_since = None;
                self.be_replica(&*engine, order, *is_needed).await
            }
            Role::Dormant => Ok(MemberRun::Starting),
            Role::Halted => {
                self.keeper = None;
                self.held_since = None;
                self.halt(&*engine, order).await
            }
        }
    }

    /// Runs the slower checks, which a steady member with a running engine needs only occasionally.
    async fn inspect(&mut self, order: &EnsureMember) -> io::Result<()> {
        let engine = self.prepare(order).await?;
        self.watch_for_hang(order);
        self.verify_data(&*engine, order).await?;

        let log = self.private_log(order);
        if let Err(error) = engine_log::maintain(&log.log).and_then(|()| log.store()) {
            tracing::debug!(database = %order.database, %error, "the engine's log was not rotated");
        }
        self.bring_aside(order);
        self.check_for_update(order).await;

        self.place.lease().set_grantee(match order.role {
            Role::Replica { of, is_needed } => is_needed.then_some(of),
            Role::Primary { .. } | Role::Halted | Role::Dormant => None,
        })
    }

    fn private_log(&self, order: &EnsureMember) -> engine_log::Private<'_> {
        let key = scp_model::encryption::keys::KeyName { project: order.project, resource: order.database };
        engine_log::Private { log: self.place.dir().join("engine.log"), keys: &self.place.keys, key }
    }

    fn watch_for_hang(&mut self, order: &EnsureMember) {
        if !self.note().is_made || self.note().conversion.is_some() {
            self.watchdog = None;
        } else if self.watchdog.is_none() {
            self.watchdog = Some(Watchdog::start(self.shared_engine(), self.current_site(), order.engine));
        }
    }

    fn health(&self) -> MemberHealth {
        MemberHealth {
            oom_kills: self.note.as_ref().map_or(0, |note| note.oom_kills),
            configured: self.tuning.configured,
            needs_restart: self.tuning.needs_restart,
            is_encrypted: self.disk.mounted.is_encrypted,
            is_outdated: self.is_outdated,
            root: self.site.as_ref().and_then(|site| site.programs.root.digest()?.parse().ok()),
            upgrade: self.upgrade_report.clone(),
            refused_root: self.refused_root,
            is_unverified: self.note.as_ref().is_some_and(|note| note.is_unverified),
            has_unlogged_tables: self.has_unlogged_tables,
            row_security: self.engine.as_ref().map(|engine| engine.row_security()).unwrap_or_default(),
            created_schemas: self.created.names.clone(),
            ..self.monitor.health()
        }
    }

    /// Updates the count of OOM kills. The kernel's count restarts at 0 in each new sandbox.
    fn count_oom_kills(&mut self) -> io::Result<()> {
        let count = self.place.sandboxes.oom_kills(&self.place.sandbox()).unwrap_or_default();
        self.keep(|note| {
            note.oom_kills += count.saturating_sub(note.oom_kills_in_sandbox);
            note.oom_kills_in_sandbox = count;
        })
    }

    fn shared_engine(&self) -> Arc<dyn Engine> {
        self.engine.clone().expect("a member that is prepared has its engine")
    }

    fn current_site(&self) -> Site {
        self.site.clone().expect("a member that is prepared has its site")
    }

    fn note(&mut self) -> &mut Note {
        self.note.as_mut().expect("a member that is prepared has its note")
    }

    fn keep(&mut self, change: impl FnOnce(&mut Note)) -> io::Result<()> {
        let note = self.note.as_mut().expect("a member that is prepared has its note");
        let before = note.clone();
        change(note);
        if *note == before { Ok(()) } else { note.write(&self.place.dir()) }
    }

    async fn start(&mut self, engine: &dyn Engine, order: &EnsureMember, mode: Mode) -> io::Result<()> {
        self.may_have_strays = true;
        self.has_read_log = false;
        self.log_end = None;
        self.is_outdated = false;
        self.is_engine_settled = false;
        self.pace.disturb();
        self.sync_disk().await?;

        let is_recovering = |_| io::Error::other(texts::engine_still_recovering());
        tokio::time::timeout(RECOVERY_AWAITED_FOR, engine.start(mode)).await.map_err(is_recovering)??;
        self.pace.disturb();
        self.keep(|note| note.restarts = order.restarts)
    }

    fn read_note(&mut self, order: &EnsureMember) -> io::Result<()> {
        let dir = self.place.dir();
        if self.note.is_some() {
            return Ok(());
        }

        for dir in [&self.place.paths.data, &self.place.paths.database(order.database), &dir] {
            make_dir(dir)?;
        }
        for dir in [&self.place.paths.run, &self.place.running()] {
            make_dir(dir)?;
        }

        let note = match Note::read(&dir) {
            Some(note) => note,
            None => Note::create(&dir, &self.place.paths.data)?,
        };
        self.note = Some(note);
        Ok(())
    }

    /// Prepares the member's disk and sandbox.
    async fn prepare(&mut self, order: &EnsureMember) -> io::Result<Arc<dyn Engine>> {
        let data = self.place.paths.mounted(order.database);
        self.count_oom_kills()?;
        self.release_failed_disk().await?;

        if storage::is_lost(&self.place.image(), &data)? {
            self.place.require_disk()?;
            self.keep(|note| note.is_made = false)?;
            storage::keep_damaged(&self.place.image())?;
        }

        self.prepare_disk(order).await?;
        self.tuning.settings.send_if_modified(|settings| {
            let is_modified = *settings != order.settings;
            *settings = order.settings.clone();
            is_modified
        });
        self.prepare_sandbox(order).await?;
        Ok(self.shared_engine())
    }

    fn sandbox(&mut self, order: &EnsureMember, root: Root) -> Sandbox {
        Sandbox {
            name: self.place.sandbox(),
            first_id: self.note().first_id,
            memory_mib: order.resources.memory_mib,
            vcpus: order.resources.vcpus,
            root,
            data: self.place.paths.mounted(order.database),
        }
    }

    /// Prepares the sandbox. New resources and programs take effect here, while the engine is stopped.
    async fn prepare_sandbox(&mut self, order: &EnsureMember) -> io::Result<()> {
        let engine_pid = self.place.running().join("engine.pid");
        if self.is_making {
            // An earlier attempt may still be running; removing the sandbox ends it.
            self.place.sandboxes.remove(&self.place.sandbox()).await?;
            self.is_making = false;
        }

        let is_stopped = process::find(&engine_pid).is_none();
        let programs = if is_stopped {
            self.find_programs(order, &order.version).await?
        } else {
            self.running_programs(order)
        };
        let sandbox = self.sandbox(order, programs.root.clone());

        if is_stopped && order.encryption.is_on() {
            self.private_log(order).move_to(&self.place.running().join("engine.out"))?;
        }

        let has_strays = self.may_have_strays && is_stopped;
        self.may_have_strays = false;
        let sandboxes = &self.place.sandboxes;
        let differs = || {
            sandboxes.has_other_limits(&sandbox)
                || sandboxes.root_of(&sandbox.name).is_some_and(|root| root != sandbox.root)
        };
        if has_strays || is_stopped && differs() {
            sandboxes.remove(&sandbox.name).await?;
        }

        let had_sandbox = self.place.sandboxes.find(&sandbox.name).is_some();
        self.place.sandboxes.ensure(&sandbox).await?;

        let period = Period { since: order.period_since, until: None };
        let is_current = |site: &Site| {
            !is_stopped
                || (site.resources, &site.programs, site.period) == (order.resources, &programs, period)
        };

        if had_sandbox && self.site.as_ref().is_some_and(is_current) {
            return Ok(());
        }

        self.write_door(order, &sandbox)?;
        crate::proxy::refresh(&self.place.paths.run).await;

        let site = Site {
            sandboxes: self.place.sandboxes.clone(),
            name: sandbox.name,
            data: sandbox.data,
            owner: sandbox.first_id + USER,
            pid: engine_pid,
            log: self.place.dir().join("engine.log"),
            me: self.place.me,
            resources: order.resources,
            settings: self.tuning.settings.subscribe(),
            secret: self.disk.secrets.borrow().password,
            secrets: self.disk.secrets.subscribe(),
            database: order.database,
            run: self.place.paths.run.clone(),
            programs,
            period,
        };

        // Drop the backup tasks and the watchdog, because they hold references to the former engine.
        self.site = Some(site.clone());
        self.keeper = None;
        self.standby = None;
        self.watchdog = None;
        self.engine = Some(engine_of(order.engine, site));
        self.is_engine_settled = false;
        Ok(())
    }

    /// Writes the file by which the proxy and the gateway find the engine: its port, and the sandbox's pid file.
    fn write_door(&self, order: &EnsureMember, sandbox: &Sandbox) -> io::Result<()> {
        let pid = self.place.sandboxes.run.join(&sandbox.name).join("pid");
        let door = format!("{} {}", order.engine.port(), pid.display());
        replace(&self.place.running().join("door"), door.as_bytes())
    }

    async fn make_primary(&mut self, engine: &dyn Engine, order: &EnsureMember) -> io::Result<Seen> {
        if proof::may_create(order) && !self.note().is_made {
            self.is_making = true;
            match &order.from {
                Some(from) => {
                    self.restore(order, from).await?;
                    self.restored_at = Some(Instant::now());
                }
                None => engine.create(order.locale.as_deref()).await?,
            }
            self.is_making = false;
            self.sequence.reset().await?;
            self.sync_disk().await?;
            self.keep(|note| {
                note.is_made = true;
                note.was_primary = true;
            })?;
        }

        self.require_data(order)?;
        if !engine.is_running() {
            self.place.admit("write", false)?;
            self.place.admit("follow", false)?;
            let mode = if self.note().was_primary { Mode::Primary } else { Mode::Replica { follows: false } };
            self.start(engine, order, mode).await?;
            self.followers(engine).begin_anew();
        }

        let polled_at = Instant::now();
        let mut seen = engine.inspect().await;
        if seen.as_ref().is_err_and(|error| replica::is_stuck_standby(engine, error)) {
            self.keep(|note| note.was_primary = true)?;
            engine.promote_unopened().await?;
            self.followers(engine).begin_anew();
            seen = engine.inspect().await;
        }

        if seen.is_err() && self.note().restarts < order.restarts {
            // Restart the engine here, because `scpctl db restart` must also work on an engine that accepts
            // connections but never answers.
            self.close_to_clients().await?;
            engine.stop().await?;
        }

        let seen = seen?;
        if seen.is_replica {
            // Persist `was_primary` before the promotion, because from then on the member may have data that no other member has.
            self.keep(|note| note.was_primary = true)?;
            engine.promote().await?;
            self.followers(engine).begin_anew();
        }

        self.tune(engine, order).await;
        self.settle(engine, order).await;
        self.created.reconcile(engine, order).await;

        // Poll again if the last poll is outdated, because `Followers` assumes that the position is current.
        if seen.is_replica || polled_at.elapsed() > pace::HURRIED { engine.inspect().await } else { Ok(seen) }
    }

    /// Applies the requested users, databases and extensions.
    async fn settle(&mut self, engine: &dyn Engine, order: &EnsureMember) {
        let is_restarted = self.note().restarts >= order.restarts;
        let is_settled = self.is_engine_settled && self.settled == order.generation;
        if is_settled || self.settle_at > Instant::now() || !is_restarted {
            return;
        }

        // One part of the spec that cannot be applied is no reason to skip the rest.
        self.warning = engine.settle(order).await.err().map(|error| error.to_string());
        self.created.invalidate();
        match self.warning {
            None => {
                self.settled = order.generation;
                self.is_engine_settled = true;
            }
            Some(_) => self.settle_at = Instant::now() + SETTLE_EVERY,
        }
    }

    /// Time since this process began to manage the member. This is the only clock that the member uses.
    fn now(&self) -> Timestamp {
        Timestamp(u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}

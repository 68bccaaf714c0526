//! Waits until an object has reached a state, and shows what is missing meanwhile.

pub mod drain;
pub mod failed_update;
mod full_disk;
pub mod probe;
pub mod rehearsal;
pub mod rollout;
pub mod time_zone;

use std::time::Duration;

use scp_client::{
    client::{Client, ClientError},
    v1,
};
use scp_model::database::fetched::RESTORE_REFUSED;
use tokio::time::Instant;

pub use self::probe::works;
use crate::{Error, Exit, Host, Result};

/// Extends the default wait for work that grows with the data, or includes a reboot.
pub const SLOW_WORK_S: u64 = 3600;
/// Maximum interval between two polls.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until a volume has its desired number of in-sync replicas, or as many as the servers can hold. A
/// share must also respond to a probe. Fails if a node keeps failing to create a replica that is needed.
pub async fn volume(host: &dyn Host, client: &Client, id: &str) -> Result<v1::Resource<v1::Volume>> {
    let volume = until(host, "the volume", &format!("scpctl volume explain {id}"), || async {
        let verdicts = client.explain_copies::<v1::Volume>(id, None).await?.nodes;
        let volume = client.get_resource::<v1::Volume>(id, None).await?;
        if volume.spec.restoring {
            return Ok(Err("its data is being restored".into()));
        }
        let current = volume.spec.replicas.iter().filter(|replica| replica.in_sync && replica.up).count();
        let wanted = usize::from(volume.spec.wanted_replicas);
        let possible = verdicts.iter().filter(|verdict| verdict.feasible).count().clamp(1, wanted);
        if current >= possible {
            return Ok(Ok(Ok(volume)));
        }

        Ok(match creation_failure(&volume.spec) {
            Some(why) => Ok(Err(Error::failed(why).remedy(format!("scpctl volume show {id}")))),
            None => Err(format!("on {current} of {wanted} nodes")),
        })
    })
    .await??;

    works(host, client, &volume).await?;
    Ok(volume)
}

/// Returns why a node keeps failing to create its replica.
fn creation_failure(volume: &v1::Volume) -> Option<String> {
    let mut missing = volume.replicas.iter().filter(|replica| replica.up && replica.format.is_none());
    missing.find_map(|replica| Some(format!("{}: {}", replica.node.name, replica.disk_fault.as_ref()?)))
}

/// Waits until a database accepts writes, has applied its entire spec, and serves its clients.
pub async fn database(host: &dyn Host, client: &Client, id: &str) -> Result<v1::Resource<v1::Database>> {
    await_database(host, client, id, Awaited::Serving).await
}

/// Like [`database`], but its applications may be refused, as they are by a read-only database.
pub async fn ready_database(
    host: &dyn Host,
    client: &Client,
    id: &str,
) -> Result<v1::Resource<v1::Database>> {
    await_database(host, client, id, Awaited::Ready).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Ready,
    Serving,
}

async fn await_database(
    host: &dyn Host,
    client: &Client,
    id: &str,
    awaited: Awaited,
) -> Result<v1::Resource<v1::Database>> {
    if client
        .get_resource::<v1::Database>(id, None)
        .await
        .is_ok_and(|database| database.spec.awaited_runtime.is_some())
    {
        host.extend_wait(SLOW_WORK_S);
    }

    let started = Instant::now();
    let database = until(host, "the database", &format!("scpctl db show {id}"), || async {
        let database = client.get_resource::<v1::Database>(id, None).await?;
        if refusal(&database.spec).is_some() || time_zone::fault(&database).is_some() {
            return Ok(Ok(database));
        }
        if !database.spec.ready {
            return Ok(Err(describe_database(&database.spec)));
        }
        if awaited == Awaited::Ready {
            return Ok(Ok(database));
        }

        Ok(match probe::problem(host, client, "databases", id).await? {
            Some(problem) => Err(probe::progress(host, started, problem)),
            None => Ok(database),
        })
    })
    .await?;

    match refusal(&database.spec) {
        Some(why) => Err(Error::failed(why).remedy(format!("scpctl db delete {}", database.name))),
        None => time_zone::fault(&database).map_or(Ok(database), Err),
    }
}

/// Returns why a database will never start: its runtime cannot be built, or its restore was refused.
fn refusal(database: &v1::Database) -> Option<String> {
    if database.members.is_empty() {
        return database.build_failure.clone();
    }
    let mut messages = database.members.iter().filter_map(|member| member.message.clone());
    messages.find(|message| message.starts_with(RESTORE_REFUSED))
}

/// Describes what a database that is not ready is doing.
fn describe_database(database: &v1::Database) -> String {
    let mut phases = Vec::new();
    for member in &database.members {
        // The driver reports a replica that starts before its primary as failing. That is normal here, so
        // describe the replica as waiting instead.
        let awaits_primary =
            member.message.as_deref().is_some_and(|text| text.contains("it waits for the primary to answer"));
        if awaits_primary {
            phases.push(format!("{} waits for the primary to answer", member.node.name));
        } else {
            let message = member.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
            phases.push(format!("{} is {}{message}", member.node.name, member.phase));
        }
    }

    let what = if phases.is_empty() { "waiting for a node".into() } else { phases.join(", ") };

    // The obstacle concerns a further member. After a member that does not work yet, it would read as the cause of that.
    let is_member_awaited =
        database.members.iter().any(|member| matches!(member.phase.as_str(), "starting" | "failing"));
    match &database.obstacle {
        Some(obstacle) if !is_member_awaited => format!("{what}: {obstacle}"),
        Some(_) | None => what,
    }
}

/// The awaited value, or a description of what is missing.
pub type Polled<T> = std::result::Result<std::result::Result<T, String>, ClientError>;

/// Repeats `poll` until it returns the value: quickly at first, and then once a second.
pub async fn until<T, F: Future<Output = Polled<T>>>(
    host: &dyn Host,
    name: &str,
    remedy: &str,
    poll: impl Fn() -> F,
) -> Result<T> {
    let start = Instant::now();
    let mut progress = Progress::new(host, name.to_owned());
    let deadline = start + host.wait_limit();
    loop {
        match poll().await.map_err(Error::from) {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(what)) | Err(Error { exit: Exit::Unavailable, what, .. }) => progress.say(&what),
            Err(error) => return Err(error),
        }

        if Instant::now() >= deadline {
            return Err(timeout(host, &format!("{name}: {}", progress.last)).remedy(remedy));
        }

        let pause = (start.elapsed() / 8).clamp(POLL_INTERVAL / 4, POLL_INTERVAL);
        tokio::time::sleep_until(deadline.min(Instant::now() + pause)).await;
    }
}

pub fn timeout(host: &dyn Host, what: &str) -> Error {
    let seconds = host.wait_limit().as_secs();
    let error = Error::new(Exit::Timeout, "timeout", format!("timed out after {seconds} s: {what}"));
    if host.attempt().is_some() { error } else { error.because("the operation continues in the background") }
}

/// Displays what a wait is waiting for, and each change to that, until it is dropped.
pub struct Progress<'a> {
    host: &'a dyn Host,
    pub name: String,
    pub last: String,
}

impl<'a> Progress<'a> {
    pub fn new(host: &'a dyn Host, name: String) -> Self {
        Self { host, name, last: String::new() }
    }

    pub fn say(&mut self, what: &str) {
        if self.last != what {
            what.clone_into(&mut self.last);
            self.host.waiting(Some(scp_model::texts::explanation(&self.name, &what).into()));
        }
    }

    pub fn done(&self) {
        self.host.waiting(None);
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        self.done();
    }
}

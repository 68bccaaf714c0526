//! Keeps the backups of a database in order, beside its primary.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use scp_model::{
    Digest, NodeId, ResourceId, Timestamp,
    database::{self, Backup},
};
use tokio::{net::UnixStream, sync::watch, task::AbortHandle, time::timeout};

use super::{
    Vaults,
    remote::{ASIDE, Kept, made_at, reaches},
    trial,
};
use crate::engine::{Engine, Log, Site, whole};

/// More than that is not lost with all members of a database.
const EVERY: Duration = Duration::from_secs(60);
/// After a failure, which passes as a rule.
const AGAIN_AFTER: Duration = Duration::from_secs(10);
const FULL_EVERY_MS: u64 = 24 * 3600 * 1000;
const CHECKED_EVERY_MS: u64 = 7 * FULL_EVERY_MS;
/// Whoever has just made a database has other things to do with the server.
const SETTLED_AFTER_MS: u64 = 15 * 60 * 1000;
const KEPT_FOR_MS: u64 = 7 * FULL_EVERY_MS;
/// Clocks of servers differ by less.
pub(super) const CLOCKS_MS: u64 = 60 * 1000;

/// What of a database's order matters here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// Where its members are, and which of them is the primary.
    pub(crate) members: BTreeMap<NodeId, bool>,
    /// The last backup of everything is to be younger.
    pub(crate) full_after: Timestamp,
}

/// Goes on until it is dropped.
pub(crate) struct Keeper {
    wanted: watch::Sender<Wanted>,
    done: watch::Receiver<(Backup, Option<String>)>,
    task: AbortHandle,
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Keeping {
    engine: Arc<dyn Engine>,
    kind: database::Engine,
    site: Site,
    vaults: Vaults,
    id: ResourceId,
    secret: Digest,
}

fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Keeper {
    pub(crate) fn begin(
        (engine, kind, site): (Arc<dyn Engine>, database::Engine, Site),
        vaults: Vaults,
        wanted: Wanted,
    ) -> Self {
        let (wanted, mut changes) = watch::channel(wanted);
        let (tells, done) = watch::channel(Default::default());
        let (id, secret) = (site.database, site.secret);
        let keeping = Keeping { engine, kind, site, vaults, id, secret };
        let task = tokio::spawn(async move {
            // The backup of everything that cannot be restored, and why.
            let mut useless: Option<(Timestamp, String)> = None;
            loop {
                let wanted = changes.borrow_and_update().clone();
                let pause = match keeping.turn(&wanted).await {
                    Ok(backup) => {
                        useless = useless.filter(|(full_at, _)| *full_at == backup.full_at);
                        tells.send_replace((backup.clone(), useless.as_ref().map(|(_, why)| why.clone())));
                        if useless.is_none() {
                            match keeping.check(&wanted, &backup).await {
                                Ok(checked_at) => {
                                    tells.send_modify(|(backup, _)| backup.checked_at = checked_at)
                                }
                                Err(error) => {
                                    tracing::error!(database = %keeping.id, %error, "a backup cannot be restored");
                                    useless =
                                        Some((backup.full_at, format!("it cannot be restored: {error}")));
                                }
                            }
                        }
                        EVERY
                    }
                    Err(error) => {
                        tracing::warn!(database = %keeping.id, %error, "a backup is late");
                        tells.send_modify(|(_, trouble)| *trouble = Some(format!("it is late: {error}")));
                        AGAIN_AFTER
                    }
                };
                if let Ok(Err(_)) = timeout(pause, changes.changed()).await {
                    return;
                }
            }
        });
        Self { wanted, done, task: task.abort_handle() }
    }

    pub(crate) fn want(&self, wanted: Wanted) {
        self.wanted.send_if_modified(|before| std::mem::replace(before, wanted.clone()) != wanted);
    }

    /// How far backups are, and why they are not further.
    pub(crate) fn done(&self) -> (Backup, Option<String>) {
        self.done.borrow().clone()
    }
}

impl Keeping {
    async fn turn(&self, wanted: &Wanted) -> io::Result<Backup> {
        let begun = now();
        let logs = self.engine.logs().await?;
        let mut all = self.vaults.kept(self.id, &wanted.members).await?;
        // The one that has most is supplied first.
        all.sort_by_key(|kept| std::cmp::Reverse((kept.fulls().next_back().map(made_at), kept.names.len())));
        let (first, others) = all.split_first_mut().expect("somebody answered");
        self.clear_barred(first).await?;
        let last = first.fulls().next_back().map(made_at);
        let missing = missing(first, &logs);
        let is_due =
            last.is_none_or(|last| last < wanted.full_after || begun.since_ms(last) >= FULL_EVERY_MS);
        if is_due || missing.is_none() {
            self.full(first, logs.iter().map(|log| log.to).max().unwrap_or_default()).await?;
        }
        for Log { name, to, path, .. } in missing.unwrap_or_default() {
            let name = format!("log-{:013}-{to:020}-{name}", now().0);
            self.vaults.put_log((first.place, self.id), (&self.secret, &name), path).await?;
            first.names.insert(name);
        }
        self.forget_old(first).await?;
        for other in others {
            self.level(first, other).await?;
        }
        let full_at = first.fulls().next_back().map(made_at).unwrap_or_default();
        let (until, checked_at, aside) = (begun.max(full_at), first.checked_at(), first.aside());
        let holders = all.iter().map(|kept| kept.place.node).collect();
        Ok(Backup { full_at, until, checked_at, aside, holders })
    }

    /// Has it keep what others may not keep any more, and then removes it there.
    async fn clear_barred(&self, to: &mut Kept) -> io::Result<()> {
        for barred in self.vaults.barred(self.id).await? {
            for name in &barred.names {
                if to.names.insert(name.clone()) {
                    self.vaults.repeat(self.id, name, (barred.place, to.place)).await?;
                }
                self.vaults.remove(barred.place, self.id, name).await?;
            }
            tracing::info!(database = %self.id, node = %barred.place.node, "backups were moved to where they may be");
        }
        Ok(())
    }

    /// Restores it on trial, if it is time for that; says when that was done last.
    async fn check(&self, wanted: &Wanted, backup: &Backup) -> io::Result<Timestamp> {
        let is_old = now().since_ms(backup.checked_at) > CHECKED_EVERY_MS
            && now().since_ms(backup.full_at) > SETTLED_AFTER_MS;
        // Whoever asks for a backup wants one that can be restored.
        let is_wanted = backup.checked_at < wanted.full_after;
        if !(is_old || is_wanted) {
            return Ok(backup.checked_at);
        }
        // It ends in order, whatever becomes of the member here.
        tokio::spawn(trial::run(self.vaults.clone(), self.kind, self.site.clone()))
            .await
            .map_err(io::Error::other)??;
        let checked_at = now();
        for kept in &mut self.vaults.kept(self.id, &wanted.members).await? {
            self.mark(kept, format!("good-{:013}-{:020}", checked_at.0, 0)).await?;
        }
        Ok(checked_at)
    }

    /// Keeps a name, and nothing else.
    async fn mark(&self, to: &mut Kept, name: String) -> io::Result<()> {
        let nothing = (&mut &[][..], async { Ok(()) });
        self.vaults.put((to.place, self.id), (&self.secret, &name), nothing).await?;
        to.names.insert(name);
        Ok(())
    }

    /// Everything, which makes all logs up to that number needless.
    async fn full(&self, to: &mut Kept, number: u64) -> io::Result<()> {
        let begun = now();
        let name = format!("full-{:013}-{number:020}", begun.0);
        let (mut near, far) = UnixStream::pair()?;
        let engine = self.engine.clone();
        let made = tokio::spawn(async move { engine.full(whole(far.into_std()?)?).await });
        let ended = async { made.await.map_err(io::Error::other)? };
        self.vaults.put((to.place, self.id), (&self.secret, &name), (&mut near, ended)).await?;
        tracing::info!(database = %self.id, node = %to.place.node, "everything is backed up");
        to.names.insert(name);
        self.mark(to, format!("done-{:013}-{:020}", now().0, begun.0)).await
    }

    /// Removes what nobody can want back any more.
    async fn forget_old(&self, kept: &mut Kept) -> io::Result<()> {
        let fulls: Vec<Timestamp> = kept.fulls().map(made_at).collect();
        let is_old = |at: &&Timestamp| now().since_ms(**at) > KEPT_FOR_MS;
        // To go back as far as promised, the last one before that is needed, and the logs since.
        let Some(oldest) = fulls.iter().rfind(is_old).copied() else { return Ok(()) };
        let is_gone = |name: &String| made_at(name).plus_ms(CLOCKS_MS) < oldest;
        for name in kept.names.iter().filter(|name| is_gone(name)) {
            self.vaults.remove(kept.place, self.id, name).await?;
        }
        kept.names.retain(|name| !is_gone(name));
        Ok(())
    }

    /// Has the other one keep the same.
    async fn level(&self, first: &mut Kept, other: &Kept) -> io::Result<()> {
        // What is set aside comes to both from elsewhere.
        let is_new = |name: &&String| name.starts_with(ASIDE) && now().since_ms(made_at(name)) < KEPT_FOR_MS;
        let new: Vec<String> = other.names.difference(&first.names).filter(is_new).cloned().collect();
        for name in new {
            self.vaults.repeat(self.id, &name, (other.place, first.place)).await?;
            first.names.insert(name);
        }
        for name in first.names.difference(&other.names) {
            self.vaults.repeat(self.id, name, (first.place, other.place)).await?;
        }
        for name in other.names.difference(&first.names) {
            self.vaults.remove(other.place, self.id, name).await?;
        }
        Ok(())
    }
}

/// Logs that are not kept yet. None: some are gone that nobody has.
fn missing<'a>(kept: &Kept, logs: &'a [Log]) -> Option<Vec<&'a Log>> {
    let full = kept.fulls().next_back().map(reaches).unwrap_or_default();
    let known: BTreeSet<&str> = kept.logs().map(|(_, file)| file).collect();
    let is_needed = |log: &&Log| (log.to > full || log.from == log.to) && !known.contains(log.name.as_str());
    let missing: Vec<&Log> = logs.iter().filter(is_needed).collect();
    let covered = kept.logs().map(|(name, _)| reaches(name)).max().unwrap_or_default().max(full);
    let has_gap = missing.iter().map(|log| log.from).min().is_some_and(|first| first > covered);
    (!has_gap).then_some(missing)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use scp_model::endpoint::Place;

    use super::*;

    fn log(from: u64) -> Log {
        Log { name: format!("file{from}"), from, to: from + 1, path: "/".into() }
    }

    #[test]
    fn what_is_missing_is_known_and_so_is_a_gap() {
        let place = Place { node: NodeId(1), address: Ipv4Addr::LOCALHOST.into() };
        let names = ["full-1-5".to_owned(), "log-2-6-file5".into(), "log-3-7-file6".into()];
        let kept = Kept { place, names: names.into() };
        let numbers =
            |logs: &[Log]| Some(missing(&kept, logs)?.iter().map(|log| log.from).collect::<Vec<_>>());
        assert_eq!(numbers(&[log(4), log(5), log(6), log(7), log(8)]), Some(vec![7, 8]));
        assert_eq!(numbers(&[log(6)]), Some(vec![]));
        assert_eq!(numbers(&[log(8)]), None, "number 7 is gone");
        let note = Log { name: "note".into(), ..Log { to: 4, ..log(4) } };
        assert_eq!(numbers(&[note, log(6)]), Some(vec![4]), "notes are kept, however old");
        let empty = Kept { names: BTreeSet::new(), ..kept.clone() };
        assert!(missing(&empty, &[]).is_some());
    }
}

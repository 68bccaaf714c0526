//! The log writer's group commit: jobs that arrive during one sync are written together as the next group of records.

use std::io;

use openraft::storage::IOFlushed;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use super::{record::Record, writer::Writer};
use crate::{
    delays::Delays,
    disk::{DiskError, Executor},
    types::Types,
};

/// Maximum number of jobs queued for the writer. It only has to exceed what arrives during one sync, which is
/// bounded: a follower receives one batch at a time, and a leader limits its writes by count and bytes.
pub(crate) const JOBS_MAX: usize = 1024;
/// Approximate maximum number of records in one group. In a larger group, the first record would wait too
/// long for the last.
const GROUP_RECORDS_MAX: usize = 8192;

/// Whether the disk still accepts writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Space {
    /// Bytes that fit without new space from the disk.
    pub(crate) reserve: u64,
    /// Why no spare segment could be made.
    pub(crate) full: Option<DiskError>,
    /// Why the writer gave up. It must then be reopened.
    pub(crate) failed: Option<DiskError>,
}

pub(crate) enum Job {
    Write {
        records: Vec<Record>,
        done: Done,
    },
    /// Try again to make a spare segment.
    Replenish,
    /// Write a seal (sync marker), sync it, and stop. Responds with the number of the first record group that
    /// is not known to be synced.
    Close {
        done: oneshot::Sender<u64>,
    },
}

/// The recipient of a job's completion.
pub(crate) enum Done {
    Flushed(IOFlushed<Types>),
    Reply(oneshot::Sender<Result<(), DiskError>>),
}

impl Done {
    fn tell(self, result: Result<(), DiskError>) {
        match self {
            Self::Flushed(callback) => callback.io_completed(result.map_err(io::Error::from)),
            // The caller may have been cancelled; the records are written all the same.
            Self::Reply(reply) => drop(reply.send(result)),
        }
    }
}

/// Starts the loop on the disk's executor.
pub(crate) fn spawn(
    writer: Writer,
    place: Executor,
    space: watch::Sender<Space>,
    delays: Delays,
) -> io::Result<mpsc::Sender<Job>> {
    let (jobs, mut queue) = mpsc::channel(JOBS_MAX);
    // Spares are created in the background on a thread, which a simulation does not have.
    let wake = matches!(place, Executor::Thread).then(|| jobs.downgrade());
    let mut log = WriterLoop { writer, space, delays, wake };
    match place {
        Executor::Thread => {
            std::thread::Builder::new().name("raft-log".into()).spawn(move || {
                log.finish_start();
                while let Some(first) = queue.blocking_recv() {
                    if log.write_batch(first, &mut queue, Instant::now()).is_break() {
                        break;
                    }
                }
            })?;
        }
        Executor::Task(gate) => {
            tokio::spawn(async move {
                gate().await;
                log.finish_start();
                while let Some(first) = queue.recv().await {
                    let started_at = Instant::now();
                    gate().await;
                    if log.write_batch(first, &mut queue, started_at).is_break() {
                        break;
                    }
                }
            });
        }
    }

    Ok(jobs)
}

struct WriterLoop {
    writer: Writer,
    space: watch::Sender<Space>,
    delays: Delays,
    /// The channel on which a thread reports a new spare; if `None`, spares are created inline.
    wake: Option<mpsc::WeakSender<Job>>,
}

impl WriterLoop {
    /// Completes the opening of the log on the writer's loop, so that startup need not wait for the spare
    /// segment.
    fn finish_start(&mut self) {
        // Write a new seal (the marker that the preceding records were synced), because recovery has erased
        // the old one. Without it, corruption of the last records would be mistaken for a torn write.
        let _ = self.keep_failure(|writer| writer.seal(false));
        self.replenish();
    }

    /// Writes the first job and all jobs queued behind it as one batch.
    fn write_batch(
        &mut self,
        first: Job,
        queue: &mut mpsc::Receiver<Job>,
        started_at: Instant,
    ) -> std::ops::ControlFlow<()> {
        let mut records = Vec::new();
        let mut waiting = Vec::new();
        let mut closing = None;

        // On a full disk, try to create a spare only when `keeper` requests it, not at every write.
        let mut try_spare = self.space.borrow().full.is_none();
        let mut next = Some(first);
        while let Some(job) = next {
            match job {
                Job::Write { records: more, done } => {
                    records.extend(more);
                    waiting.push(done);
                }
                Job::Replenish => try_spare = true,
                Job::Close { done } => {
                    closing = Some(done);
                    break;
                }
            }
            next = if records.len() < GROUP_RECORDS_MAX { queue.try_recv().ok() } else { None };
        }

        let result = self.commit(&records);
        if !records.is_empty() {
            self.delays.record_sync(started_at.elapsed());
        }

        for done in waiting {
            done.tell(result.clone());
        }

        if let Some(done) = closing {
            if self.failed().is_none() {
                // Ignore the result: `keep_failure` records an error, and the response reports how far the log is synced.
                let _ = self.keep_failure(|writer| writer.seal(true));
            }
            self.writer.settle();
            let _ = done.send(self.writer.next_group());
            return std::ops::ControlFlow::Break(());
        }

        if try_spare {
            self.replenish();
        } else {
            let reserve = self.writer.reserve();
            // Update the reserve without waking the watchers.
            self.space.send_if_modified(|space| {
                space.reserve = reserve;
                false
            });
        }

        if queue.is_empty() && self.failed().is_none() {
            let _ = self.keep_failure(|writer| writer.seal(false));
        }

        std::ops::ControlFlow::Continue(())
    }

    fn failed(&self) -> Option<DiskError> {
        self.space.borrow().failed.clone()
    }

    fn commit(&mut self, records: &[Record]) -> Result<(), DiskError> {
        if let Some(error) = self.failed() {
            return Err(error);
        }
        self.keep_failure(|writer| writer.commit(records))
    }

    /// Runs a write, and remembers its failure. Nothing may be written after a failed write, because the file
    /// position is then unknown.
    fn keep_failure(
        &mut self,
        write: impl FnOnce(&mut Writer) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let result = write(&mut self.writer);
        if let Err(error) = &result {
            tracing::error!(%error, "the Raft log cannot be written");
            self.space.send_modify(|space| space.failed = Some(error.clone()));
        }
        result
    }

    fn replenish(&mut self) {
        if self.failed().is_some() {
            return;
        }

        let before = self.space.borrow().full.clone();
        let full = match self.wake.clone() {
            None => self.writer.replenish().err(),
            Some(wake) => {
                let asked = self.writer.replenish_aside(move || {
                    if let Some(jobs) = wake.upgrade() {
                        // Ignore a send error, which means that the writer's loop has ended.
                        let _ = jobs.blocking_send(Job::Replenish);
                    }
                });
                // Keep reporting the previous error until a spare segment exists, because the new attempt may
                // still be in progress.
                let previous = if self.writer.has_spare() { None } else { before };
                asked.err().or(previous)
            }
        };

        let reserve = self.writer.reserve();
        self.space.send_if_modified(|space| {
            let changed = space.full != full;
            space.reserve = reserve;
            space.full = full;
            changed
        });
    }
}

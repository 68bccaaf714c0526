//! Spare log segments, preallocated for future writes.
//!
//! New spares are zeroed; recycled ones, whose entries a snapshot covers, still contain their old groups. Those cannot be
//! mistaken for groups of the new segment, which has another salt and higher group numbers.
//! Recycling avoids zeroing, which would write as many bytes as the log itself.

use std::sync::{Arc, mpsc};

use crate::disk::{Disk, DiskError, DiskFile};

/// File name of a newly created spare segment, of which there is at most one. Recycled segments have a number
/// appended.
const SPARE: &str = "spare";
const SPARE_NEW: &str = "spare.new";
/// Maximum number of old segments that are kept for reuse. A snapshot frees as many as were written since the
/// previous one: six with the default sizes.
const OLD_MAX: usize = 8;

pub(super) struct Spare {
    pub(super) name: String,
    pub(super) file: Arc<dyn DiskFile>,
}

type Made = Result<Spare, DiskError>;

pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    segment_bytes: u64,
    /// The last spare is taken first: it was written last, and the kernel may still have its pages.
    ready: Vec<Spare>,
    /// Set while a thread is creating a spare.
    making: Option<mpsc::Receiver<Made>>,
}

impl Spares {
    /// Opens the spares that an earlier run left.
    pub(super) fn open(disk: Arc<dyn Disk>, segment_bytes: u64) -> Result<Self, DiskError> {
        disk.remove(SPARE_NEW)?;
        let mut ready = Vec::new();
        for name in disk.list()?.into_iter().filter(|name| name.starts_with(SPARE)) {
            let file = disk.open(&name)?;
            if file.size()? == segment_bytes {
                ready.push(Spare { name, file });
            } else {
                disk.remove(&name)?;
            }
        }

        Ok(Self { disk, segment_bytes, ready, making: None })
    }

    pub(super) fn count(&self) -> usize {
        self.ready.len()
    }

    /// Takes a spare, creating one if there is none.
    pub(super) fn take(&mut self) -> Result<Spare, DiskError> {
        self.replenish()?;
        Ok(self.ready.pop().expect("one was made, or that failed"))
    }

    /// Creates a spare if there is none, or waits for the one that is being created.
    pub(super) fn replenish(&mut self) -> Result<(), DiskError> {
        if self.ready.is_empty() {
            self.settle()?;
        }
        if self.ready.is_empty() {
            self.ready.push(make(&*self.disk, self.segment_bytes)?);
        }
        Ok(())
    }

    /// Starts creating a spare segment on a separate thread, if none is ready. The thread calls `made` when
    /// it is done; call this method again then to collect the spare, or the thread's error.
    pub(super) fn replenish_aside(&mut self, made: impl FnOnce() + Send + 'static) -> Result<(), DiskError> {
        if let Some(making) = &self.making {
            return match making.try_recv() {
                Err(mpsc::TryRecvError::Empty) => Ok(()),
                answer => self.finish_making(answer.unwrap_or_else(|_| Err(thread_ended()))),
            };
        }

        if self.ready.is_empty() {
            let disk = self.disk.clone();
            let segment_bytes = self.segment_bytes;
            let (sender, receiver) = mpsc::sync_channel(1);
            let work = move || {
                // If there is no receiver, the writer has ended and does not need the spare.
                let _ = sender.send(make(&*disk, segment_bytes));
                made();
            };

            std::thread::Builder::new()
                .name("raft-spare".into())
                .spawn(work)
                .map_err(|error| DiskError::Failed(format!("no thread for a new segment: {error}")))?;
            self.making = Some(receiver);
        }

        Ok(())
    }

    /// Waits for the thread that is creating a spare.
    pub(super) fn settle(&mut self) -> Result<(), DiskError> {
        let Some(making) = &self.making else { return Ok(()) };
        let made = making.recv().unwrap_or_else(|_| Err(thread_ended()));
        self.finish_making(made)
    }

    fn finish_making(&mut self, made: Made) -> Result<(), DiskError> {
        self.making = None;
        self.ready.push(made?);
        Ok(())
    }

    /// Keeps the segment `name` as a spare, or frees it if there are enough spares or its size is not the
    /// current one.
    pub(super) fn keep_or_remove(&mut self, name: &str) -> Result<(), DiskError> {
        let file = self.disk.open(name)?;
        let is_free = |spare: &String| self.ready.iter().all(|ready| ready.name != *spare);
        let free = (1..=OLD_MAX).map(|number| format!("{SPARE}-{number}")).find(is_free);
        let Some(spare) = free else { return self.disk.remove(name) };
        if file.size()? != self.segment_bytes {
            return self.disk.remove(name);
        }

        self.disk.rename(name, &spare)?;
        self.ready.push(Spare { name: spare, file });
        Ok(())
    }
}

fn thread_ended() -> DiskError {
    DiskError::Failed("the thread that makes segments ended".into())
}

/// Creates a zeroed file. It has another name until it is finished, so that a spare is always complete.
fn make(disk: &dyn Disk, segment_bytes: u64) -> Made {
    disk.remove(SPARE_NEW)?;
    let file = disk.create(SPARE_NEW, segment_bytes)?;
    file.sync()?;
    disk.rename(SPARE_NEW, SPARE)?;
    disk.sync_dir()?;
    Ok(Spare { name: SPARE.to_owned(), file })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::MemDisk;

    #[test]
    fn a_freed_segment_is_taken_though_no_new_one_can_be_made() {
        let disk = MemDisk::new();
        disk.create("segment", 4096).expect("there is space");
        disk.set_capacity(Some(disk.used()));

        let mut spares = Spares::open(Arc::new(disk), 4096).expect("opens");
        spares.replenish_aside(|| {}).expect("a thread is to be had");
        spares.keep_or_remove("segment").expect("renames");
        assert_eq!(spares.take().map(|spare| spare.name), Ok("spare-1".to_owned()));
        assert_eq!(spares.take().map(|spare| spare.name), Err(DiskError::Full));
    }
}

//! Spare log segments, preallocated for future writes.
//!
//! New spares are zeroed; recycled ones, whose entries a snapshot covers, still contain their old groups. Those cannot be
//! mistaken for groups of the new segment, which has another salt and higher group numbers.
//! Recycling avoids zeroing, which would write as many bytes as the log itself.

use std::sync::{Arc, mpsc};

use crate::disk::{Disk, DiskError, DiskFile};

/// A new segment; old ones have a number behind it. There is one new one at most.
const SPARE: &str = "spare";
const SPARE_NEW: &str = "spare.new";
/// Old segments that are kept. A snapshot frees as many as were written since the one before: with the
/// default sizes, six.
const OLD_MAX: usize = 8;

pub(super) struct Spare {
    pub(super) name: String,
    pub(super) file: Arc<dyn DiskFile>,
}

type Made = Result<Spare, DiskError>;

pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    segment_bytes: u64,
    /// The last one is taken first: it was written last, and the kernel may still have its pages.
    ready: Vec<Spare>,
    /// A thread makes one.
    making: Option<mpsc::Receiver<Made>>,
}

impl Spares {
    /// Those that an earlier run left.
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

    /// One of them, made if there is none.
    pub(super) fn take(&mut self) -> Result<Spare, DiskError> {
        self.replenish()?;
        Ok(self.ready.pop().expect("one was made, or that failed"))
    }

    /// Makes one when there is none, or waits for the one that is being made.
    pub(super) fn replenish(&mut self) -> Result<(), DiskError> {
        if self.ready.is_empty() {
            self.settle()?;
        }
        if self.ready.is_empty() {
            self.ready.push(make(&*self.disk, self.segment_bytes)?);
        }
        Ok(())
    }

    /// The same on a thread of its own, which calls `made` at its end: then ask again. An error is that
    /// of the attempt that ended.
    pub(super) fn replenish_aside(&mut self, made: impl FnOnce() + Send + 'static) -> Result<(), DiskError> {
        if let Some(making) = &self.making {
            return match making.try_recv() {
                Err(mpsc::TryRecvError::Empty) => Ok(()),
                answer => self.put(answer.unwrap_or_else(|_| Err(thread_ended()))),
            };
        }
        if self.ready.is_empty() {
            let (disk, segment_bytes) = (self.disk.clone(), self.segment_bytes);
            let (put, get) = mpsc::sync_channel(1);
            let work = move || {
                // Nobody takes it: the writer is gone, and had waited if it could have mattered.
                let _ = put.send(make(&*disk, segment_bytes));
                made();
            };
            std::thread::Builder::new()
                .name("raft-spare".into())
                .spawn(work)
                .map_err(|error| DiskError::Failed(format!("no thread for a new segment: {error}")))?;
            self.making = Some(get);
        }
        Ok(())
    }

    /// Waits for the thread that makes one.
    pub(super) fn settle(&mut self) -> Result<(), DiskError> {
        match &self.making {
            Some(making) => {
                let made = making.recv().unwrap_or_else(|_| Err(thread_ended()));
                self.put(made)
            }
            None => Ok(()),
        }
    }

    fn put(&mut self, made: Made) -> Result<(), DiskError> {
        self.making = None;
        self.ready.push(made?);
        Ok(())
    }

    /// Keeps the segment that is called `name` as a spare, or gives its space back when there are enough or it has
    /// another size than those of today.
    pub(super) fn keep_or_remove(&mut self, name: &str) -> Result<(), DiskError> {
        let file = self.disk.open(name)?;
        let is_free = |spare: &String| self.ready.iter().all(|ready| ready.name != *spare);
        let free = (1..=OLD_MAX).map(|number| format!("{SPARE}-{number}")).find(is_free);
        match free {
            Some(spare) if file.size()? == self.segment_bytes => {
                self.disk.rename(name, &spare)?;
                self.ready.push(Spare { name: spare, file });
                Ok(())
            }
            _ => self.disk.remove(name),
        }
    }
}

fn thread_ended() -> DiskError {
    DiskError::Failed("the thread that makes segments ended".into())
}

/// A zeroed file. Under another name until it is complete, so that a spare is always whole.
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

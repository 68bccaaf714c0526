//! One io_uring for a thread. Its task submits all operations that other tasks have queued with one system call.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    fs::File,
    io,
    mem::ManuallyDrop,
    os::fd::{AsRawFd, BorrowedFd, OwnedFd},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use io_uring::{IoUring, opcode, squeue, types};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::{Notify, oneshot},
};

use super::{Operation, PUNCH};

/// Maximum number of operations in the kernel at one time. The completion queue is twice as long, so it
/// cannot overflow.
const IN_FLIGHT_MAX: u32 = 128;
/// Retry delay after a failed submission, which happens when the kernel lacks memory.
const RETRY_AFTER: Duration = Duration::from_millis(10);

type Outcome = (Operation, io::Result<usize>);

struct Job {
    file: Arc<File>,
    operation: Operation,
    done: oneshot::Sender<Outcome>,
}

#[derive(Default)]
pub(super) struct Ring {
    /// Waiting jobs. Their number is bounded by the requests that the callers have in flight.
    queue: RefCell<VecDeque<Job>>,
    queued: Notify,
}

struct Driver {
    readiness: AsyncFd<OwnedFd>,
    /// The ring. It is `None` only during `drop`.
    uring: Option<IoUring>,
    in_flight: BTreeMap<u64, Job>,
    /// The key of the newest job in `in_flight`. The kernel returns it with the completion.
    last_id: u64,
}

impl Ring {
    pub(super) fn start() -> io::Result<Rc<Self>> {
        let uring = IoUring::new(IN_FLIGHT_MAX)?;
        // Use this feature as a test for Linux 5.6, which also added the io_uring operations that the store needs.
        if !uring.params().is_feature_rw_cur_pos() {
            return Err(io::ErrorKind::Unsupported.into());
        }

        // SAFETY: `uring` keeps its descriptor open during this statement.
        #[allow(unsafe_code, reason = "the ring offers only a raw descriptor")]
        let descriptor = unsafe { BorrowedFd::borrow_raw(uring.as_raw_fd()) }.try_clone_to_owned()?;
        // SAFETY: `readiness` owns the descriptor, so it stays open and the same.
        #[allow(unsafe_code, reason = "Tokio cannot know how long a descriptor stays open")]
        let readiness = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }?;

        let ring = Rc::new(Self::default());
        let driver = Driver { readiness, uring: Some(uring), in_flight: BTreeMap::new(), last_id: 0 };
        tokio::task::spawn_local(driver.run(ring.clone()));
        Ok(ring)
    }

    /// Executes an operation, and returns it with the number of bytes transferred.
    pub(super) async fn run(&self, file: Arc<File>, operation: Operation) -> Outcome {
        let (done, outcome) = oneshot::channel();
        self.queue.borrow_mut().push_back(Job { file, operation, done });
        self.queued.notify_one();
        outcome.await.expect("the ring's task runs as long as the tasks that use it")
    }
}

impl Driver {
    fn uring(&mut self) -> &mut IoUring {
        self.uring.as_mut().expect("the driver has not been dropped")
    }

    async fn run(mut self, ring: Rc<Ring>) {
        loop {
            self.push(&ring);
            if !self.uring().submission().is_empty() {
                // Ignore the error: entries that were not submitted stay in the queue for the next attempt.
                let _ = self.uring().submit();
            }

            let completed = self.complete();
            if completed > 0 {
                continue;
            }

            let has_unsubmitted = !self.uring().submission().is_empty();
            tokio::select! {
                () = ring.queued.notified() => {}
                Ok(mut ready) = self.readiness.readable() => ready.clear_ready(),
                () = async { tokio::time::sleep(RETRY_AFTER).await }, if has_unsubmitted => {}
            }
        }
    }

    fn push(&mut self, ring: &Ring) {
        while self.in_flight.len() < IN_FLIGHT_MAX as usize {
            let Some(job) = ring.queue.borrow_mut().pop_front() else { return };
            self.last_id += 1;
            let job = self.in_flight.entry(self.last_id).or_insert(job);
            let entry = submission_entry(job).user_data(self.last_id);

            // SAFETY: the entry points to the job's buffer, which is on the heap, and to its file. The job stays in `in_flight`,
            // unused, until its completion has arrived, also after `drop`.
            #[allow(unsafe_code, reason = "the kernel uses the buffer after the call has returned")]
            let pushed = unsafe { self.uring().submission().push(&entry) };
            pushed.expect("the queue has room for all operations in flight");
        }
    }

    /// Returns the results of finished jobs to their callers, and counts them.
    fn complete(&mut self) -> usize {
        let mut count = 0;
        for completion in self.uring.iter_mut().flat_map(IoUring::completion) {
            let job = self.in_flight.remove(&completion.user_data()).expect("each job completes once");
            let code = completion.result();
            let result = usize::try_from(code).map_err(|_| io::Error::from_raw_os_error(-code));
            drop(job.done.send((job.operation, result)));
            count += 1;
        }
        count
    }
}

impl Drop for Driver {
    /// Starts a thread that waits for the operations in flight. Their files stay open, and so locked, until
    /// they have completed.
    fn drop(&mut self) {
        let Some(mut uring) = self.uring.take() else { return };
        if self.in_flight.is_empty() {
            return;
        }

        // Leak the jobs if no thread can be started, because the kernel may still use their buffers.
        let mut in_flight = ManuallyDrop::new(std::mem::take(&mut self.in_flight));
        let _ = std::thread::Builder::new().spawn(move || {
            while !in_flight.is_empty() {
                // The loop retries after a signal, and while the kernel lacks memory.
                let _ = uring.submit_and_wait(1);
                for completion in uring.completion() {
                    in_flight.remove(&completion.user_data());
                }
            }
        });
    }
}

fn submission_entry(job: &mut Job) -> squeue::Entry {
    let file = types::Fd(job.file.as_raw_fd());
    let length = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
    match &mut job.operation {
        Operation::Read { offset, buffer } => {
            let bytes = length(buffer.len());
            opcode::Read::new(file, buffer.as_mut_ptr(), bytes).offset(*offset).build()
        }
        Operation::Write { offset, buffer } => {
            opcode::Write::new(file, buffer.as_ptr(), length(buffer.len())).offset(*offset).build()
        }
        Operation::Punch { offset, bytes } => {
            opcode::Fallocate::new(file, *bytes).offset(*offset).mode(PUNCH.bits().cast_signed()).build()
        }
        Operation::Sync => opcode::Fsync::new(file).flags(types::FsyncFlags::DATASYNC).build(),
        Operation::Grow { .. } => unreachable!("a thread grows a file"),
    }
}

//! The server's budget for background work: resyncs, copies, scrubs and backups share one rate, across processes.
//!
//! A file in the run directory holds the rate, and the time at which all work so far is paid for. After each piece, a worker
//! advances that time and waits for it. Workers therefore take turns, and none starves.
//!
//! The file has no lock, so a stopped process delays nobody. If two charges collide, one piece is free. A process that has not
//! called [`join`], or a server without a rate, has no limit.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use rustix::{
    fs::{FlockOperation, flock},
    time::{ClockId, clock_gettime},
};

/// How much unused budget an idle server saves up, so that small jobs do not wait.
const RESERVE: Duration = Duration::from_secs(1);
/// Maximum number of resyncs with data in flight at one time. More would only lengthen the queue of a slow
/// link.
const SLOTS: u32 = 2;
const RATE_OFFSET: u64 = 0;
const PAID_AT_OFFSET: u64 = 8;

static JOINED: OnceLock<Budget> = OnceLock::new();

/// One server's bandwidth budget for background work.
pub struct Budget {
    path: PathBuf,
    file: File,
}

impl Budget {
    pub fn open(run: &Path) -> io::Result<Self> {
        crate::file::make_dir(run)?;
        let path = run.join("background");
        Ok(Self { file: open(&path)?, path })
    }

    /// Sets the rate, and clears any debt from the earlier rate or from an earlier boot.
    pub fn set_rate(&self, bytes_per_s: u64) -> io::Result<()> {
        self.file.write_all_at(&[bytes_per_s.to_le_bytes(), [0; 8]].concat(), RATE_OFFSET)
    }

    fn read(&self, offset: u64) -> u64 {
        let mut bytes = [0; 8];
        self.file.read_exact_at(&mut bytes, offset).map_or(0, |()| u64::from_le_bytes(bytes))
    }

    fn rate(&self) -> Option<u64> {
        Some(self.read(RATE_OFFSET)).filter(|rate| *rate > 0)
    }

    fn charge(&self, bytes: u64, now: Duration) -> Duration {
        if bytes == 0 {
            return Duration::ZERO;
        }
        let Some(rate) = self.rate() else { return Duration::ZERO };
        let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let paid_at = Duration::from_micros(self.read(PAID_AT_OFFSET)).max(now) + cost;

        // If the write fails, these bytes are simply not charged.
        let _ = self.file.write_all_at(&(paid_at.as_micros() as u64).to_le_bytes(), PAID_AT_OFFSET);
        paid_at.saturating_sub(now + RESERVE)
    }

    fn try_slot(&self) -> Option<Slot> {
        for number in 0..SLOTS {
            // If the lock file cannot be opened, the resync proceeds without a limit.
            let Ok(file) = open(&self.path.with_extension(number.to_string())) else {
                return Some(Slot { _lock: None });
            };
            if flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok() {
                return Some(Slot { _lock: Some(file) });
            }
        }
        None
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Makes this process use the budget in the directory `run`. Only the first call has an effect.
pub fn join(run: &Path) -> io::Result<()> {
    let budget = Budget::open(run)?;
    let _ = JOINED.set(budget);
    Ok(())
}

/// Sets the rate for all processes of the server.
pub fn set_rate(bytes_per_s: u64) -> io::Result<()> {
    JOINED.get().map_or(Ok(()), |budget| budget.set_rate(bytes_per_s))
}

/// The server's total background rate, for programs that limit themselves.
pub fn bytes_per_s() -> Option<u64> {
    JOINED.get()?.rate()
}

/// Charges `bytes` to the background budget. Returns how long the caller must pause before it continues.
pub fn charge(bytes: u64) -> Duration {
    let now = || Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    JOINED.get().map_or(Duration::ZERO, |budget| budget.charge(bytes, now()))
}

/// Charges `bytes` to the background budget, and pauses as long as required.
pub async fn spend(bytes: u64) {
    let pause = charge(bytes);
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
}

/// [`spend`] for a thread that may block.
pub fn spend_blocking(bytes: u64) {
    #[allow(clippy::disallowed_methods, reason = "the caller is not on a runtime thread")]
    std::thread::sleep(charge(bytes));
}

/// Runs blocking work on a thread that the process does not wait for when it exits.
pub async fn detached(name: &str, work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let (sender, outcome) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name(name.into()).spawn(move || drop(sender.send(work())))?;
    outcome.await.map_err(io::Error::other)?
}

/// The right to have resync data in flight, until it is dropped or its process ends.
pub struct Slot {
    _lock: Option<File>,
}

/// Returns `None` if other resyncs hold all slots.
pub fn try_slot() -> Option<Slot> {
    JOINED.get().map_or(Some(Slot { _lock: None }), Budget::try_slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_users_of_a_budget_share_its_rate_and_its_slots() {
        let run = tempfile::tempdir().unwrap();
        let [one, other] = [(); 2].map(|()| Budget::open(run.path()).unwrap());
        let pause = |budget: &Budget, at| budget.charge(100, Duration::from_secs(at)).as_secs();
        one.set_rate(100).unwrap();
        assert_eq!([pause(&one, 5), pause(&other, 5), pause(&one, 5)], [0, 1, 2]);
        assert_eq!([pause(&one, 900), pause(&other, 900)], [0, 1], "idle time is not saved up");

        one.set_rate(10).unwrap();
        assert_eq!(pause(&other, 900), 9);

        let slots = [one.try_slot(), other.try_slot(), one.try_slot()];
        assert_eq!(slots.each_ref().map(Option::is_some), [true, true, false]);
    }
}

//! Threads and processes that run beside a scenario, and end when they are dropped.

use std::{
    process::Child,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

/// Locks a mutex and ignores poisoning, because a thread's panic is reported where it is joined.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug)]
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Threads that each repeat a step on shared data.
#[derive(Debug, Default)]
pub struct Loops<T> {
    pub shared: Arc<T>,
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl<T: Send + Sync + 'static> Loops<T> {
    pub fn new(shared: T) -> Self {
        Self { shared: Arc::new(shared), is_stopped: Arc::default(), threads: Vec::new() }
    }

    pub fn repeat(mut self, mut step: impl FnMut(&T) + Send + 'static) -> Self {
        let (shared, is_stopped) = (self.shared.clone(), self.is_stopped.clone());
        self.threads.push(std::thread::spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                step(&shared);
            }
        }));
        self
    }

    /// Stops the threads, waits for their current steps, and returns the shared data.
    pub fn end(self) -> Arc<T> {
        self.shared.clone()
    }
}

impl<T> Drop for Loops<T> {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().expect("a step does not panic"));
    }
}

//! The allocator of `scpd`: mimalloc, with prompt reuse of large blocks.
//!
//! A block that another thread frees returns to its own thread only at every hundredth slow allocation there. A blocking thread that
//! reads chunks for async tasks allocates little else, so each such thread would retain a hundred chunks.

#![allow(unsafe_code, reason = "an allocator and its options have no safe interface")]

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Size from which an allocation counts as large. A collection is cheap compared with filling a block of this
/// size. An image's chunk is larger.
const LARGE_BYTES: usize = 2 << 20;

/// Delay before freed memory is returned to the kernel, in milliseconds. Under load the memory is needed
/// again immediately or at the next snapshot. With the default of 10 ms, returning memory and having it
/// zeroed again took a sixth of the CPU time.
const PURGE_DELAY_MS: std::ffi::c_long = 10_000;

pub fn keep_freed_memory() {
    // The number of `mi_option_purge_delay`, for which the crate has no name.
    const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;
    // SAFETY: sets a number; not thread-safe, and there is no other thread yet.
    unsafe { libmimalloc_sys::mi_option_set(PURGE_DELAY, PURGE_DELAY_MS) };
}

struct Allocator;

#[inline(always)]
fn collect_before(bytes: usize) {
    if bytes >= LARGE_BYTES {
        // SAFETY: any thread may collect its own heap, and the call does not enter this allocator.
        unsafe { libmimalloc_sys::mi_collect(false) };
    }
}

// SAFETY: every call passes its arguments unchanged to `MiMalloc`, which has the same contract.
unsafe impl GlobalAlloc for Allocator {
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        collect_before(layout.size());
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline(always)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        collect_before(layout.size());
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline(always)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        collect_before(bytes);
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }

    #[inline(always)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::mpsc, thread};

    #[test]
    fn chunks_that_another_thread_frees_are_reused() {
        let (sender, chunks) = mpsc::sync_channel(0);
        thread::spawn(move || (0..64).try_for_each(|_| sender.send(Vec::<u8>::with_capacity(4 << 20))));
        let addresses: BTreeSet<usize> = chunks.iter().map(|chunk| chunk.as_ptr().addr()).collect();
        assert!(addresses.len() <= 16, "{} blocks served 64 chunks", addresses.len());
    }
}

//! The allocator of `scpd`: mimalloc, with prompt reuse of large blocks.
//!
//! A block that another thread frees returns to its own thread only at every hundredth slow allocation there. A blocking thread that
//! reads chunks for async tasks allocates little else, so each such thread would retain a hundred chunks.

#![allow(unsafe_code, reason = "an allocator and its options have no safe interface")]

use std::{
    alloc::{GlobalAlloc, Layout},
    ffi::{c_int, c_long, c_void},
};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Size from which an allocation counts as large. A collection is cheap compared with filling a block of this
/// size. An image's chunk is larger.
const LARGE_BYTES: usize = 2 << 20;
/// Size above which the kernel zeroes a block, so that only its used pages take memory. Each FUSE session has a buffer just above this
/// size and uses a few pages of it, and a backup has one session for each item.
const LAZY_ZERO_BYTES: usize = 16 << 20;
/// A multiple of every supported page size.
const PAGE_BYTES_MAX: usize = 64 << 10;
const MADV_DONTNEED: c_int = 4;

unsafe extern "C" {
    fn madvise(start: *mut c_void, bytes: usize, advice: c_int) -> c_int;
}

/// Delay before freed memory is returned to the kernel, in milliseconds. Under load the memory is needed
/// again immediately or at the next snapshot. With the default of 10 ms, returning memory and having it
/// zeroed again took a sixth of the CPU time.
const PURGE_DELAY_MS: c_long = 10_000;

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

/// Zeroes a block by discarding its whole pages.
///
/// # Safety
/// The caller owns the block, which is private anonymous memory of at least [`PAGE_BYTES_MAX`].
unsafe fn zero_lazily(block: *mut u8, bytes: usize) {
    let before = block.addr().next_multiple_of(PAGE_BYTES_MAX) - block.addr();
    let pages = (bytes - before) / PAGE_BYTES_MAX * PAGE_BYTES_MAX;
    // SAFETY: all three ranges are within the block. Linux replaces discarded pages of such memory with zeros.
    unsafe {
        let is_discarded = madvise(block.add(before).cast(), pages, MADV_DONTNEED) == 0;
        let rest = if is_discarded { before + pages } else { before };
        block.write_bytes(0, before);
        block.add(rest).write_bytes(0, bytes - rest);
    }
}

// SAFETY: every call passes its arguments unchanged to `MiMalloc`, which has the same contract, and maps only private anonymous memory.
unsafe impl GlobalAlloc for Allocator {
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        collect_before(layout.size());
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline(always)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        collect_before(layout.size());
        if layout.size() <= LAZY_ZERO_BYTES {
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        }
        let block = unsafe { MiMalloc.alloc(layout) };
        if !block.is_null() {
            unsafe { zero_lazily(block, layout.size()) };
        }
        block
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
    use std::{collections::BTreeSet, fs::File, hint::black_box, os::unix::fs::FileExt, sync::mpsc, thread};

    use super::{LAZY_ZERO_BYTES, PAGE_BYTES_MAX, zero_lazily};

    #[test]
    fn a_reused_huge_block_is_zero_and_not_resident() {
        unsafe extern "C" {
            safe fn getpagesize() -> i32;
        }
        for _ in 0..3 {
            let (mut block, mut entry) = (black_box(vec![0_u8; LAZY_ZERO_BYTES + 4096]), [0; 8]);
            let page = (block.as_ptr().addr() + block.len() / 2) as u64 / getpagesize() as u64;
            File::open("/proc/self/pagemap").unwrap().read_exact_at(&mut entry, page * 8).unwrap();
            assert_eq!(u64::from_ne_bytes(entry) >> 63, 0, "the middle page is resident");
            assert!(block[0] == 0 && block.starts_with(&block[1..]));
            black_box(&mut block).fill(1);
        }
    }

    #[test]
    fn lazy_zeroing_covers_exactly_an_unaligned_block() {
        let mut data = vec![1_u8; 3 * PAGE_BYTES_MAX + 2];
        // SAFETY: the range is within the vector.
        unsafe { zero_lazily(data.as_mut_ptr().add(1), 3 * PAGE_BYTES_MAX) };
        assert!(data == [vec![1], vec![0; 3 * PAGE_BYTES_MAX], vec![1]].concat());
    }

    #[test]
    fn chunks_that_another_thread_frees_are_reused() {
        let (sender, chunks) = mpsc::sync_channel(0);
        thread::spawn(move || (0..64).try_for_each(|_| sender.send(Vec::<u8>::with_capacity(4 << 20))));
        let addresses: BTreeSet<usize> = chunks.iter().map(|chunk| chunk.as_ptr().addr()).collect();
        assert!(addresses.len() <= 16, "{} blocks served 64 chunks", addresses.len());
    }
}

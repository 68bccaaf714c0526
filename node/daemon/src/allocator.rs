//! The allocator of `scpd`: mimalloc for small blocks, and one heap of the C library for large ones.
//!
//! mimalloc keeps freed memory with the thread that allocated it, until that thread allocates again. The tasks of a backup or an
//! upload move between threads, so with time every thread of the runtime would retain a full set of their buffers.

#![allow(unsafe_code, reason = "an allocator and the C library's options have no safe interface")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    ffi::{c_int, c_long, c_void},
    time::Duration,
};

use mimalloc::{
    MiMalloc,
    sys::{mi_option_arena_purge_mult, mi_option_purge_delay},
};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Size from which a block comes from the shared heap. Taking the heap's lock is cheap compared with filling such a block.
const LARGE_BYTES: usize = 1 << 20;
/// Size above which zeroing a block is left to the kernel, so that only its used pages take memory. This matters for
/// backups: they have one FUSE session for each item, whose buffer is just above this size and mostly unused.
const LAZY_ZERO_BYTES: usize = 16 << 20;
/// A multiple of every supported page size.
const PAGE_BYTES_MAX: usize = 64 << 10;
const MADV_DONTNEED: c_int = 4;

unsafe extern "C" {
    fn madvise(start: *mut c_void, bytes: usize, advice: c_int) -> c_int;
    fn mallopt(option: c_int, value: c_int) -> c_int;
    safe fn malloc_trim(kept_bytes: usize) -> c_int;
}

/// Delay before freed memory is returned to the kernel, in milliseconds. Under load the memory is needed
/// again immediately or at the next snapshot. With a delay of 10 ms, returning memory and having it
/// zeroed again took a sixth of the CPU time.
const PURGE_DELAY_MS: c_long = 10_000;

/// Configures both heaps. Call it before any other thread starts.
pub fn configure() {
    const M_TRIM_THRESHOLD: c_int = -1;
    const M_MMAP_THRESHOLD: c_int = -3;
    const M_ARENA_MAX: c_int = -8;

    // mimalloc's delay is the product of these two options.
    mimalloc::option_set(mi_option_purge_delay, PURGE_DELAY_MS);
    mimalloc::option_set(mi_option_arena_purge_mult, 1);

    // SAFETY: each call sets a number; they are not thread-safe, and there is no other thread yet.
    unsafe {
        mallopt(M_ARENA_MAX, 1);
        // Raise these thresholds so that the large buffers of transfers are reused from the heap, instead of
        // each needing a new `mmap`.
        mallopt(M_MMAP_THRESHOLD, 16 << 20);
        mallopt(M_TRIM_THRESHOLD, 64 << 20);
    }
}

/// Periodically returns the shared heap's free blocks to the kernel. By itself, the heap only shrinks at its end.
pub async fn return_large_blocks() {
    loop {
        tokio::time::sleep(Duration::from_millis(PURGE_DELAY_MS.unsigned_abs())).await;
        malloc_trim(0);
    }
}

struct Allocator;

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

// SAFETY: a block's size selects its heap, for allocating as for freeing. Both heaps have this contract, and map only private
// anonymous memory.
unsafe impl GlobalAlloc for Allocator {
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { if layout.size() < LARGE_BYTES { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    #[inline(always)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() < LARGE_BYTES {
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        }
        if layout.size() <= LAZY_ZERO_BYTES {
            return unsafe { System.alloc_zeroed(layout) };
        }

        let block = unsafe { System.alloc(layout) };
        if !block.is_null() {
            unsafe { zero_lazily(block, layout.size()) };
        }
        block
    }

    #[inline(always)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        if layout.size().max(bytes) < LARGE_BYTES {
            return unsafe { MiMalloc.realloc(block, layout, bytes) };
        }

        // Allocate and copy here instead of calling the C library's `realloc`. That copies while it holds the
        // heap's lock, so a thread of low priority would delay all other threads.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, layout.size().min(bytes));
                self.dealloc(block, layout);
            }
            moved
        }
    }

    #[inline(always)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if layout.size() < LARGE_BYTES {
            unsafe { MiMalloc.dealloc(block, layout) }
        } else {
            unsafe { System.dealloc(block, layout) }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs::File, hint::black_box, os::unix::fs::FileExt, sync::mpsc, thread};

    use super::{LARGE_BYTES, LAZY_ZERO_BYTES, PAGE_BYTES_MAX, configure, zero_lazily};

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
    fn a_block_keeps_its_contents_when_it_moves_between_the_heaps() {
        let mut data = vec![1_u8; LARGE_BYTES - 1];
        for bytes in [LARGE_BYTES, 20 * LARGE_BYTES, LARGE_BYTES, 7] {
            data.resize(bytes, 1);
            data.shrink_to_fit();
            assert!(data == vec![1; bytes]);
        }
    }

    #[test]
    fn idle_threads_retain_no_large_blocks() {
        configure();
        let (sender, freed) = mpsc::channel();
        let addresses: BTreeSet<usize> = (0..64)
            .map(|_| {
                let sender = sender.clone();
                thread::spawn(move || {
                    let block = black_box(Vec::<u8>::with_capacity(4 << 20));
                    let address = block.as_ptr().addr();
                    drop(block);
                    sender.send(address).unwrap();
                    thread::park();
                });
                freed.recv().unwrap() >> 22
            })
            .collect();
        assert!(addresses.len() <= 32, "{} blocks served 64 threads in turn", addresses.len());
    }
}

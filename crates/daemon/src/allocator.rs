//! Keeps the largest buffers out of an allocator that caches memory.
//!
//! mimalloc returns freed memory after a delay, and meanwhile gives another thread a different range. Two messages of
//! 64 MiB that a budget admits one after the other would then be resident together.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};

/// From this size on, glibc always maps a block by itself, and unmaps it when it is freed.
const MAPPED_BYTES: usize = 32 << 20;

/// Uses the system's allocator for the largest blocks, and `A` for all others.
pub struct SplitAllocator<A>(pub A);

fn is_mapped(size: usize) -> bool {
    size >= MAPPED_BYTES
}

// SAFETY: A block's size selects its allocator, and callers pass the size with which a block was allocated.
unsafe impl<A: GlobalAlloc> GlobalAlloc for SplitAllocator<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller's guarantees are passed on, here and below.
        unsafe {
            if is_mapped(layout.size()) { System.alloc(layout) } else { self.0.alloc(layout) }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match is_mapped(layout.size()) {
            true => unsafe { System.alloc_zeroed(layout) },
            false => unsafe { self.0.alloc_zeroed(layout) },
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match is_mapped(layout.size()) {
            true => unsafe { System.dealloc(block, layout) },
            false => unsafe { self.0.dealloc(block, layout) },
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (is_mapped(layout.size()), is_mapped(size)) {
            (false, false) => unsafe { self.0.realloc(block, layout, size) },
            (true, true) => unsafe { System.realloc(block, layout, size) },
            // SAFETY: The caller guarantees that the new layout is valid, and both blocks have the copied bytes.
            _ => unsafe {
                let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !new.is_null() {
                    new.copy_from_nonoverlapping(block, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                new
            },
        }
    }
}

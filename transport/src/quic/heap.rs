//! Stops glibc's allocator from returning packet memory to the OS after each burst.
//!
//! quinn allocates for each packet that it receives, and a stream frees up to a window of packets at once.
//! glibc shrinks its heap whenever 128 KiB at the top are free, so the next burst causes a page fault for
//! every 4 KiB. That takes a fifth of the CPU time of a bulk stream.

use std::{hint::black_box, sync::Once};

/// The size of the block that is allocated and freed. It is larger than the default stream window.
const BLOCK_BYTES: usize = 2 << 20;

/// Allocates and frees a large block, after which glibc retains up to twice its size: see `M_MMAP_THRESHOLD`
/// in mallopt(3). The block is never written, so it uses no physical memory. This has no effect on other
/// allocators, or if the user has set a threshold.
pub(super) fn retain_memory_for_bursts() {
    static DONE: Once = Once::new();
    DONE.call_once(|| drop(black_box(Vec::<u8>::with_capacity(BLOCK_BYTES))));
}

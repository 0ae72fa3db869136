//! Keeps the allocator of glibc from giving the memory of packets back to the system after each burst.
//!
//! quinn allocates for each packet that it receives, and a stream frees up to a window of them at once. glibc
//! shrinks its heap whenever 128 KiB at the top are free, so the next burst has a page fault for every 4 KiB. That
//! takes a fifth of the processor time of a bulk stream.

use std::{hint::black_box, sync::Once};

/// More than the default window of a stream.
const BLOCK_BYTES: usize = 2 << 20;

/// Once a program has freed a large block, glibc keeps twice its size: see `M_MMAP_THRESHOLD` in mallopt(3). The
/// block is never written, so it takes no memory. Other allocators, and a threshold that the user has set, do not
/// change.
pub(super) fn keep_room_for_bursts() {
    static DONE: Once = Once::new();
    DONE.call_once(|| drop(black_box(Vec::<u8>::with_capacity(BLOCK_BYTES))));
}

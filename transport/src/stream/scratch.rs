//! A per-thread read buffer, so that an idle session needs no buffer of its own.

use std::cell::Cell;

/// Maximum number of bytes per read.
const READ_BYTES: usize = 256 << 10;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Calls `read` with this thread's buffer, whose contents are unspecified.
pub(super) fn with_buffer<T>(read: impl FnOnce(&mut [u8]) -> T) -> T {
    // Take the buffer out of its cell, because streams can be nested. The inner stream then gets a temporary
    // buffer of its own.
    let mut buffer = BUFFER.take();
    if buffer.is_empty() {
        buffer = vec![0; READ_BYTES];
    }
    let result = read(&mut buffer);
    BUFFER.set(buffer);
    result
}

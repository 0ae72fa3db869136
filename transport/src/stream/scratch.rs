//! One buffer for each thread, into which sessions read. So an idle session needs none.

use std::cell::Cell;

/// How many bytes are read at once.
const READ_BYTES: usize = 256 << 10;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Lends the buffer of this thread. Its content has no meaning.
pub(super) fn with_buffer<T>(read: impl FnOnce(&mut [u8]) -> T) -> T {
    // A stream may lie in another one: then the inner one has a buffer of its own for a moment.
    let mut buffer = BUFFER.take();
    if buffer.is_empty() {
        buffer = vec![0; READ_BYTES];
    }
    let result = read(&mut buffer);
    BUFFER.set(buffer);
    result
}

//! Limits how deeply a value may be nested, and provides the stack to read and write it.
//!
//! serde recurses for each level of a value, and a deep value must not overflow the stack, whether it comes
//! from a peer or from the program. Levels are therefore counted, and a thread that runs short of stack
//! switches to a new stack.

/// Maximum nesting of sequences, maps and structs. Deeper values fail to encode or decode.
const CONTAINERS_MAX: u16 = 1024;
/// Maximum nesting of options, newtypes and enum variants, counted separately from containers. Deeper values
/// fail to encode or decode.
pub(super) const WRAPPERS_MAX: u16 = 4096;
/// The stack is checked once per this number of levels.
pub(super) const STACK_CHECK_EVERY: u16 = 8;
/// Bytes of stack reserved for the levels between two checks. This is several times what they use in
/// unoptimized builds.
const STACK_LEFT_MIN: usize = 256 * 1024;
/// The size of an additional stack in bytes.
const STACK: usize = 2 * 1024 * 1024;

/// Maximum depth that is decoded on a normal stack if the value may end up in serde's buffers. serde uses
/// these buffers for `flatten`, `untagged` and `tag`, and reads them without stack checks. The limit applies
/// to containers and to nested `Some`s around an empty value. Deeper values are decoded on a stack of
/// [`LARGE_STACK`] bytes.
pub(super) const BUFFERED_MAX: u16 = 32;
/// Size in bytes of the stack on which [`BUFFERED_MAX`] does not apply. Unused stack takes no memory.
const LARGE_STACK: usize = 64 * 1024 * 1024;

/// The error message for a value that is nested too deeply.
pub(super) const TOO_DEEP: &str =
    "the value is nested too deeply: the limit is 1024 levels of sequences, maps and structs";

/// The current depth of the value that is read or written.
#[derive(Debug, Default)]
pub(super) struct Depth {
    containers: u32,
    wrappers: u32,
}

/// The kind of a nesting level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// A sequence, a map or a struct.
    Container,
    /// An option, a newtype or a variant of an enum.
    Wrapper,
}

impl Depth {
    /// Enters a level. Returns `false` if that exceeds the depth limit.
    #[inline]
    pub(super) const fn enter(&mut self, level: Level) -> bool {
        match level {
            Level::Container => {
                self.containers += 1;
                self.containers <= CONTAINERS_MAX as u32
            }
            Level::Wrapper => {
                self.wrappers += 1;
                self.wrappers <= WRAPPERS_MAX as u32
            }
        }
    }

    /// Leaves a level.
    #[inline]
    pub(super) const fn leave(&mut self, level: Level) {
        match level {
            Level::Container => self.containers -= 1,
            Level::Wrapper => self.wrappers -= 1,
        }
    }

    /// Whether this is too deep for serde's buffers on a normal stack.
    #[inline]
    pub(super) const fn is_deep(&self) -> bool {
        self.containers > BUFFERED_MAX as u32
    }

    /// Whether the stack has to be checked at this level.
    #[inline]
    pub(super) const fn is_stack_check_due(&self) -> bool {
        (self.containers + self.wrappers) % STACK_CHECK_EVERY as u32 == STACK_CHECK_EVERY as u32 - 1
    }
}

/// Runs `work` with enough stack.
#[inline(never)]
pub(super) fn with_enough_stack<T>(work: impl FnOnce() -> T) -> T {
    run_type_erased(work, grow_if_needed)
}

/// Runs `work` that may need much more stack than usual.
#[cold]
pub(super) fn with_large_stack<T>(work: impl FnOnce() -> T) -> T {
    run_type_erased(work, grow_large)
}

#[inline(never)]
fn grow_if_needed(work: &mut dyn FnMut()) {
    stacker::maybe_grow(STACK_LEFT_MIN, STACK, work);
}

#[inline(never)]
fn grow_large(work: &mut dyn FnMut()) {
    stacker::grow(LARGE_STACK, work);
}

/// Passes `work` to `run` as a trait object, so that `stacker` is not compiled again for every type that is
/// encoded.
fn run_type_erased<T>(work: impl FnOnce() -> T, run: fn(&mut dyn FnMut())) -> T {
    let (mut work, mut result) = (Some(work), None);
    run(&mut || {
        if let Some(work) = work.take() {
            result = Some(work());
        }
    });
    let Some(result) = result else { unreachable!("`stacker` must run the closure") };
    result
}

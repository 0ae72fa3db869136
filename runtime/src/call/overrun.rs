//! Tells a handler's destructors that it is dropped for exceeding its time limit, as `thread::panicking` does for
//! a panic.

use std::{
    cell::RefCell,
    panic::{AssertUnwindSafe, catch_unwind},
};

thread_local! {
    static REASON: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Drops a handler. A panic in a destructor is ignored, since the state is lost anyway.
pub(crate) fn drop_handler(handler: impl Sized, why: &str) {
    REASON.set(Some(why.to_owned()));
    drop(catch_unwind(AssertUnwindSafe(|| drop(handler))));
    REASON.set(None);
}

/// The reason, while [`drop_handler`] runs.
pub(crate) fn reason() -> Option<String> {
    REASON.try_with(|reason| reason.borrow().clone()).ok().flatten()
}

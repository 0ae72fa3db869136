//! The message of a caught panic.

use std::any::Any;

/// Returns the message in the payload of a panic. Pass the error of `catch_unwind` as `&*payload`.
#[must_use]
pub fn panic_message(payload: &(dyn Any + Send)) -> &str {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

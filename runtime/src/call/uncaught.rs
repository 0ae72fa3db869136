//! Decides whether a handler's error passes on the uncaught error of an imported server.
//!
//! The value of an error has no room for a [`Cause`]. So the mark travels in the reply's report, and stays with the
//! handler that made the call. The code and the type of that handler's own error then decide whether it gets the mark.

use std::any::TypeId;

use crate::{
    call::inherited::{self, Uncaught},
    contract::{Cause, Code, cause},
};

/// Marks the current handler's error if its code or its own mark says that it is internal. A public one is exempt.
pub(crate) fn check_code(code: Option<Code>, cause: Option<Cause>) {
    if !inherited::has_received_uncaught() {
        return;
    }
    match (cause, code) {
        (Some(Cause::Public), _) => inherited::set_uncaught(Uncaught::None),
        (Some(_), _) | (None, Some(Code::Unknown | Code::Internal)) => {
            inherited::set_uncaught(Uncaught::Returned)
        }
        (None, _) => {}
    }
}

/// Marks the current handler's error if it is a plain string, or holds an internal `Status`. Only serialization
/// visits all parts of a value. `serialize` returns whether it has succeeded.
pub(crate) fn check_value(error_type: TypeId, serialize: &dyn Fn() -> bool) {
    if !inherited::has_received_uncaught() {
        return;
    }
    let (is_complete, marks) = cause::collect(serialize);
    if marks.has_internal_status || !is_complete || error_type == TypeId::of::<String>() {
        inherited::set_uncaught(Uncaught::Returned);
    }
}

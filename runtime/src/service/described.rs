//! The description and methods of a service that is defined at run time.

use crate::{call::Method, description::Description};

/// The run-time equivalent of a Rust contract.
#[derive(Debug)]
pub(crate) struct Described {
    pub(crate) description: Description,
    pub(crate) methods: &'static [Method],
}

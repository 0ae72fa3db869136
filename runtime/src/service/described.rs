//! The description and the methods of a service that has them from run time.

use crate::{call::Method, description::Description};

/// What a service without a Rust contract has in place of one.
#[derive(Debug)]
pub(crate) struct Described {
    pub(crate) description: Description,
    pub(crate) methods: &'static [Method],
}

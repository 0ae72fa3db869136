//! Tells at compile time whether a type is a `Result`, whatever its name.

use std::{marker::PhantomData, sync::Arc};

/// Has the constant `IS_RESULT` for every concrete type. An inherent constant takes precedence over that of
/// [`NotAResult`].
#[derive(Debug)]
pub struct ResultProbe<T>(PhantomData<T>);

/// The fallback for all other types.
pub trait NotAResult {
    /// Whether the probed type is a `Result`.
    const IS_RESULT: bool = false;
}

impl<T> NotAResult for ResultProbe<T> {}

impl<T, E> ResultProbe<Result<T, E>> {
    /// Whether the probed type is a `Result`.
    pub const IS_RESULT: bool = true;
}

impl<T, E> ResultProbe<Box<Result<T, E>>> {
    /// A box is sent as its content.
    pub const IS_RESULT: bool = true;
}

impl<T, E> ResultProbe<Arc<Result<T, E>>> {
    /// An `Arc` is sent as its content.
    pub const IS_RESULT: bool = true;
}

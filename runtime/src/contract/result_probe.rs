//! Checks at compile time whether a type is a `Result`, including through an alias.

use std::{marker::PhantomData, sync::Arc};

/// `ResultProbe::<T>::IS_RESULT` is `true` if `T` is a `Result`. The inherent constants below take precedence over the
/// default in [`NotAResult`].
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

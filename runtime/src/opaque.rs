//! Hides the fields of a large shared type from the compiler's checks of `Send` and `Sync`.
//!
//! rustc checks these traits again for nearly every future, by visiting each type that the future can reach. A
//! future that holds a client reaches the whole node. A trait object ends that walk, at the price of an
//! allocation and of an indirect call per access, so only debug builds use it.

use std::{fmt, ops::Deref};

/// Dereferences to `T`.
pub(crate) struct Opaque<T>(
    #[cfg(debug_assertions)] Box<dyn std::borrow::Borrow<T> + Send + Sync>,
    #[cfg(not(debug_assertions))] T,
);

impl<T: Send + Sync + 'static> From<T> for Opaque<T> {
    fn from(value: T) -> Self {
        #[cfg(debug_assertions)]
        let value = Box::new(value);
        Self(value)
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    #[cfg(debug_assertions)]
    fn deref(&self) -> &T {
        (*self.0).borrow()
    }

    #[cfg(not(debug_assertions))]
    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: fmt::Debug> fmt::Debug for Opaque<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

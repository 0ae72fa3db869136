//! The progress of a service that moves its own work when the policy drains it.

use crate::task::{UserValue, user_code};

type Remaining = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// See [`Server::hands_over`](crate::Server::hands_over).
pub(crate) struct HandOver(UserValue<Remaining>);

impl HandOver {
    pub(crate) fn new(remaining: Remaining) -> Self {
        Self(UserValue::new(remaining))
    }

    /// Describes what remains of both.
    pub(crate) fn and(self, other: Self) -> Self {
        Self::new(Box::new(move || match (self.remaining(), other.remaining()) {
            (Some(first), Some(second)) => Some(format!("{first}, {second}")),
            (first, second) => first.or(second),
        }))
    }

    pub(crate) fn remaining(&self) -> Option<String> {
        user_code::call(&*self.0)
    }
}

impl_debug!(HandOver);

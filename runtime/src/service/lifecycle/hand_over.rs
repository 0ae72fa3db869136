//! The progress of a service that moves its own work when the policy drains it.

/// See [`Server::hands_over`](crate::Server::hands_over).
pub(crate) struct HandOver(pub(crate) Box<dyn Fn() -> Option<String> + Send + Sync>);

impl HandOver {
    /// Describes what remains of both.
    pub(crate) fn and(self, other: Self) -> Self {
        Self(Box::new(move || match (self.remaining(), other.remaining()) {
            (Some(first), Some(second)) => Some(format!("{first}, {second}")),
            (first, second) => first.or(second),
        }))
    }

    pub(crate) fn remaining(&self) -> Option<String> {
        (self.0)()
    }
}

impl_debug!(HandOver);

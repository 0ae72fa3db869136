//! The values that a server shares with its handlers and jobs, beside their state.

use std::{
    any::{Any, type_name},
    sync::Arc,
};

use crate::task::UserValue;

/// At most one value of each type. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Dependencies(Arc<Vec<UserValue<Arc<dyn Any + Send + Sync>>>>);

impl Dependencies {
    /// Adds a value, in place of an earlier one of its type.
    pub(super) fn set<T: Any + Send + Sync>(&mut self, value: T) {
        let values = Arc::make_mut(&mut self.0);
        values.retain(|other| !other.is::<T>());
        values.push(UserValue::new(Arc::new(value)));
    }

    #[track_caller]
    pub(super) fn get<T: Any>(&self, service: &str) -> &T {
        let Some(value) = self.0.iter().find_map(|value| value.downcast_ref()) else {
            panic!("{service} has no `{}`: add `.dependency(…)` to its server", type_name::<T>())
        };
        value
    }
}

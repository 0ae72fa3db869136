//! How the turns of all entities reach the store.

pub(super) mod barrier;
pub(super) mod burst;
pub(super) mod confirmation;
pub(super) mod writer;

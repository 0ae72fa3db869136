//! How a durable entity runs: its activation, its turns, and what waits for their commits.

pub(super) mod activation;
pub(super) mod context;
mod deferred;
pub(super) mod entity;
pub(super) mod gated;
pub(super) mod held;
pub(super) mod jobs;
pub(super) mod outbox;
pub(super) mod rows;
pub(super) mod turn;
pub(super) mod waker;

//! The traffic policy: how it spreads, its rules, drains and canaries.

mod canaries;
mod drains;
mod fleet;
mod operators;
mod rollouts;
mod rules;
mod spreading;

//! Has no code. Every crate of the workspace has it as a dev-dependency, so that `cargo test -p CRATE` selects
//! the same third-party features as `cargo test --workspace`, and reuses its builds.

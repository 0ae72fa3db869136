//! Programs whose `main` is `qmesh::run` or `qmesh::run_with`, in processes of their own.

#![cfg(unix)]
#![expect(clippy::unwrap_used, reason = "a test fails by it")]

mod children;
mod endings;
mod host;
mod own_work;
mod reload;
mod settings;

//! Fixtures that the tests of several crates share.
//!
//! - [`golden`]: compares encoded messages with the golden vectors in `docs/protocol/vectors.txt`
//! - [`fuzz`]: runs the fuzz targets of `fuzz/` as ordinary tests
//! - [`seeded`]: tests properties of parsers with random inputs
//! - [`process`]: runs a program, reads its output and sends it signals
//! - [`files`]: changes files as an operator would
//! - [`clock`]: virtual time beside real I/O
//! - [`size`]: a short and a full size of one test
//! - [`wait`]: polls a condition until it holds
//! - `postgres`: runs a PostgreSQL server for one test
//! - `service_manager`: reads the notifications that a program sends to systemd
//!
//! This crate depends on no qmesh crate. The unit tests of the qmesh crates use these fixtures, so such a
//! dependency would make cargo build the crate under test twice.

pub mod clock;
pub mod files;
pub mod fuzz;
pub mod golden;
#[cfg(unix)]
pub mod postgres;
pub mod process;
pub mod seeded;
#[cfg(unix)]
pub mod service_manager;
pub mod size;
pub mod small_disk;
pub mod wait;

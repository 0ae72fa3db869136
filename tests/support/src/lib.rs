//! Tools that the unit tests of several crates share.
//!
//! - [`golden`]: compares encoded messages with the golden vectors in `docs/protocol/vectors.txt`
//! - [`fuzz`]: runs the fuzz targets of `fuzz/` as ordinary tests
//! - [`seeded`]: tests properties of parsers with random inputs
//! - `postgres`: runs a PostgreSQL server for one test
//! - `service_manager`: reads what a program tells systemd
//!
//! Decoders are private to their crates, so their tests are in those crates. The test data and the
//! loops are here.

pub mod fuzz;
pub mod golden;
#[cfg(unix)]
pub mod postgres;
pub mod seeded;
#[cfg(unix)]
pub mod service_manager;

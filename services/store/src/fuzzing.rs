//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which only the `fuzz/` crate enables.

pub use crate::{
    embedded::{store_block, store_journal, store_page},
    postgres::fuzzing::store_connection_string,
};

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "store_";
    store_block: 64 << 10,
    store_journal: 4 << 20,
    store_page: 1 << 20,
    store_connection_string: 64 << 10,
}

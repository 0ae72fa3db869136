//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which is for `fuzz/` alone.

pub use crate::{
    callers::fuzzing::{ingress_documents, ingress_jwt},
    http2::fuzzing::ingress_http2,
};

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "ingress_";
    ingress_documents: 128 << 10,
    ingress_http2: 128 << 10,
    ingress_jwt: 128 << 10,
}

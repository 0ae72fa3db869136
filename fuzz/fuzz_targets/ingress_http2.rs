//! See `qmesh_ingress::fuzzing::ingress_http2`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_ingress::fuzzing::ingress_http2(bytes));

//! See `qmesh_http::fuzzing::http_routes`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_http::fuzzing::http_routes(bytes));

//! See `qmesh_http::fuzzing::http_headers`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_http::fuzzing::http_headers(bytes));

//! See `qmesh_services::fuzzing::services_topic_names`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_services::fuzzing::services_topic_names(bytes));

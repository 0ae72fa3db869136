//! See `qmesh_workflows::fuzzing::workflows_journal`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| qmesh_workflows::fuzzing::workflows_journal(bytes));

//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! `__fuzzing` feature, which only `fuzz/` uses.

pub use crate::{
    call::fuzzing::qtalk_frames,
    codec::fuzzing::{qtalk_cbor, qtalk_json},
    qmux::fuzzing::{qtalk_qmux_decoder, qtalk_qmux_machine},
};

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "qtalk_";
    qtalk_cbor: 128 << 10,
    qtalk_frames: 16 << 10,
    qtalk_json: 128 << 10,
    qtalk_qmux_decoder: 8 << 10,
    qtalk_qmux_machine: 8 << 10,
}

//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which is for `fuzz/` alone.

pub use crate::{
    call::fuzzing::qtalk_frames,
    codec::fuzzing::{qtalk_cbor, qtalk_json},
    qmux::fuzzing::{qtalk_qmux_decoder, qtalk_qmux_machine},
};

#[cfg(test)]
mod tests {
    use qmesh_test_support::fuzz::{Target, try_all};

    use super::*;

    #[test]
    fn no_bytes_break_a_decoder() {
        let target = |name, run, held_max| Target { name, run, held_max };
        try_all(
            "qtalk_",
            &[
                target("qtalk_cbor", qtalk_cbor, 128 << 10),
                target("qtalk_frames", qtalk_frames, 16 << 10),
                target("qtalk_json", qtalk_json, 128 << 10),
                target("qtalk_qmux_decoder", qtalk_qmux_decoder, 8 << 10),
                target("qtalk_qmux_machine", qtalk_qmux_machine, 8 << 10),
            ],
        );
    }
}

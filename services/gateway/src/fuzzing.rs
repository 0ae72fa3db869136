//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which is for `fuzz/` alone.

pub use crate::protocols::{
    browser::fuzzing::gateway_socket,
    gopherpipe::fuzzing::gateway_gob,
    graphql::fuzzing::{gateway_graphql_document, gateway_graphql_request, gateway_graphql_socket},
    qtalk::publish::fuzzing::gateway_publish,
};

#[cfg(test)]
mod tests {
    use qmesh_test_support::fuzz::{Target, try_all};

    use super::*;

    #[test]
    fn no_bytes_break_a_decoder() {
        let target = |name, run, held_max| Target { name, run, held_max };
        try_all(
            "gateway_",
            &[
                target("gateway_gob", gateway_gob, 2 << 20),
                target("gateway_graphql_document", gateway_graphql_document, 1 << 20),
                target("gateway_graphql_request", gateway_graphql_request, 16 << 10),
                target("gateway_graphql_socket", gateway_graphql_socket, 16 << 10),
                target("gateway_publish", gateway_publish, 64 << 10),
                target("gateway_socket", gateway_socket, 16 << 10),
            ],
        );
    }
}

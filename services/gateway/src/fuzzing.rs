//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which is for `fuzz/` alone.

pub use crate::protocols::{
    browser::fuzzing::gateway_socket,
    gopherpipe::fuzzing::gateway_gob,
    graphql::fuzzing::{gateway_graphql_document, gateway_graphql_request, gateway_graphql_socket},
    grpc::unary::fuzzing::gateway_unary,
    qtalk::publish::fuzzing::gateway_publish,
    yjs::message::gateway_yjs,
};
pub use crate::{
    http::{items::fuzzing::gateway_upload, origins::gateway_origins},
    import::fuzzing::gateway_descriptors,
};

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "gateway_", setup = prost_reflect::DescriptorPool::global();
    gateway_descriptors: 4 << 20,
    gateway_gob: 2 << 20,
    gateway_graphql_document: 1 << 20,
    gateway_graphql_request: 64 << 10,
    gateway_graphql_socket: 64 << 10,
    gateway_origins: 16 << 10,
    gateway_publish: 64 << 10,
    gateway_socket: 16 << 10,
    gateway_unary: 16 << 10,
    gateway_upload: 64 << 10,
    gateway_yjs: 16 << 10,
}

//! The gateway as its callers see it: real sockets on loopback, in front of a mesh in memory.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "../../../../examples/gateway/basket.rs"]
mod basket;
#[path = "../../../../examples/gateway/contract.rs"]
pub mod contract;
mod entities;
mod fixture;
mod probe;
mod protos;

mod access;
mod agreement;
mod catalog;
mod codecs;
mod deferred;
mod disclosure;
mod gopherpipe;
mod graphql;
mod grpc;
mod http_routes;
mod http_services;
mod json;
mod marks;
mod memory;
mod mistakes;
mod outcomes;
mod port;
mod publish;
mod qtalk;
mod socket;
mod uncaught;
mod uploads;

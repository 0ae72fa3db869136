//! gRPC, gRPC-Web and Connect on the wire. The scripts in `tests/e2e/gateway` use third-party clients.

mod client;
mod codes;
mod namesakes;
mod own_services;
mod probe;
mod protocols;
mod streams;
mod unary;

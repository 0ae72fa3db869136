//! HTTP services through the public API. Tests without sockets run in virtual time.

#![cfg(test)]

mod bodies;
mod failures;
mod fixture;
mod policy;
mod proxy;
mod requests;

//! HTTP services through the public API. Tests without sockets run in virtual time.

#![cfg(test)]

mod bodies;
mod drains;
mod failures;
mod fixture;
mod limits;
mod policy;
mod proxy;
mod requests;
mod traces;

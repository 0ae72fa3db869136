//! HTTP services through the public API. Tests without sockets run in virtual time.

#![cfg(test)]

mod bodies;
mod defaults;
mod drains;
mod failures;
mod fixture;
mod limits;
mod policy;
mod proxy;
mod requests;
mod routes;
mod sticky;
mod traces;

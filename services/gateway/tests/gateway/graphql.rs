//! GraphQL through a gateway. `tests/gateway/graphql_clients.py` tests it with third-party clients.

mod board;
pub(crate) mod harness;
mod limits;
mod live;
mod queries;
mod schema;
mod socket;

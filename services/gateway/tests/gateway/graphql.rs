//! GraphQL through a gateway. `tests/e2e/gateway/test_graphql_clients.py` tests it with third-party clients.

mod board;
pub(crate) mod harness;
mod limits;
mod live;
mod queries;
mod schema;
mod socket;

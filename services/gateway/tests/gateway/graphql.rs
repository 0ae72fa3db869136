//! GraphQL through a gateway. `tests/gateway/graphql_clients.py` tries it with clients that others wrote.

mod board;
mod limits;
mod live;
mod queries;
mod schema;
mod socket;
pub(crate) mod stage;

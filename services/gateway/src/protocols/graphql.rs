//! GraphQL at `/graphql`: queries and mutations over HTTP, and all operations over WebSocket.
//!
//! # Modules, in the order in which a request meets them
//! - `web`: GraphQL over HTTP. `socket`, `protocol`, `events`: `graphql-transport-ws`
//! - `parameters`, `error`: request parameters and error responses
//! - `cache`, `view`: the schema of a caller
//! - `cost`, `checker`, `plan`, `prepared`: cost analysis, validation and planning, once per document
//! - `variables`, `input`, `operation`, `output`: the arguments, calls and response of each request
//! - `watches`, `live`: live queries

mod cache;
mod checker;
mod cost;
mod error;
mod events;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod input;
mod live;
mod operation;
mod output;
mod parameters;
mod plan;
mod prepared;
mod protocol;
mod socket;
mod unknown_fields;
mod variables;
mod view;
mod watches;
mod web;

use std::sync::Arc;

use http::{Request, Response};
use hyper::body::Incoming;
use parking_lot::Mutex;

use self::{cache::Cache, watches::Watches};
use crate::{
    dispatch::{access::RequestAuth, shared::Shared},
    http::{body::Body, websocket},
};

pub(crate) const PATH: &str = "/graphql";

/// The GraphQL handler.
pub(crate) struct GraphQl(Arc<Engine>);

/// State shared by all GraphQL requests.
struct Engine {
    shared: Arc<Shared>,
    cache: Mutex<Cache>,
    watches: Watches,
}

impl GraphQl {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        let cache = Mutex::new(Cache::new());
        Self(Arc::new(Engine { shared: Arc::clone(shared), cache, watches: Watches::default() }))
    }

    pub(crate) async fn serve(&self, auth: RequestAuth, request: Request<Incoming>) -> Response<Body> {
        if websocket::is_upgrade(&request) {
            socket::open(&self.0, auth, request)
        } else {
            web::serve(&self.0, &auth, request).await
        }
    }
}

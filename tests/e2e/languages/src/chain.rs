//! The middle of a chain of calls from Node.js to a Python entity.

use qmesh::{Status, prelude::*};

use crate::status;

#[qmesh::service(name = "languages.Middle")]
pub(crate) trait Chain {
    /// Returns what each handler from here on knows about its call.
    async fn visit(&self, cx: &Context) -> Result<Vec<Hop>, Status>;

    /// Waits in the last handler until the call is cancelled.
    async fn hold(&self, cx: &Context) -> Result<(), Status>;
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) struct Hop {
    caller: String,
    remaining_seconds: Option<f64>,
    trace_id: Option<String>,
}

pub(crate) struct Middle;

// === impl Middle ===

impl Chain for Middle {
    async fn visit(&self, cx: &Context) -> Result<Vec<Hop>, Status> {
        let mut hops = vec![Hop {
            caller: cx.caller().to_string(),
            remaining_seconds: cx.remaining().map(|remaining| remaining.as_secs_f64()),
            trace_id: cx.trace_id(),
        }];
        hops.extend(back(cx).visit().await.map_err(status)?);
        Ok(hops)
    }

    async fn hold(&self, cx: &Context) -> Result<(), Status> {
        back(cx).hold().await.map_err(status)
    }
}

fn back(cx: &Context) -> ChainClient {
    cx.client_named::<ChainClient>("languages.Back").by_key("ada")
}

//! The Rust service that the services in Python and Node call. See `README.md`.

use std::process::ExitCode;

use qmesh::prelude::*;

/// The stock of a shop.
#[qmesh::service(name = "shop.Stock")]
trait Stock {
    /// Returns how many of an item are in stock.
    #[idempotent]
    async fn level(&self, cx: &Context, name: String) -> Level;
}

/// A stock level, with the context of the call that asked for it.
#[derive(Debug, Serialize, Deserialize, Describe)]
struct Level {
    count: u32,
    /// The id of the call's trace.
    trace: String,
    /// The time until the call's deadline.
    seconds: f64,
}

struct Shelf;

impl Stock for Shelf {
    async fn level(&self, cx: &Context, name: String) -> Level {
        Level {
            count: if name == "pear" { 12 } else { 0 },
            trace: cx.trace_id().unwrap_or_default(),
            seconds: cx.remaining().unwrap_or_default().as_secs_f64(),
        }
    }
}

fn main() -> ExitCode {
    qmesh::run(|node| node.serve(StockServer::new(|| Shelf)))
}

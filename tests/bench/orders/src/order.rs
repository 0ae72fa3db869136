//! The message. qmesh encodes it with its default codec, and tonic as Protobuf.

use anyhow::{Result, ensure};
use qmesh_bench_harness::load::Flow;
use serde::{Deserialize, Serialize};

/// The items of every order.
const ITEMS: [&str; 3] = ["espresso-beans-1kg", "paper-filters-100", "milk-jug-600ml"];

/// An order in a shop.
#[derive(Clone, prost::Message, Serialize, Deserialize)]
pub(crate) struct Order {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    customer: String,
    #[prost(string, tag = "3")]
    address: String,
    #[prost(bool, tag = "4")]
    paid: bool,
    #[prost(message, repeated, tag = "5")]
    lines: Vec<Line>,
}

#[derive(Clone, prost::Message, Serialize, Deserialize)]
struct Line {
    #[prost(string, tag = "1")]
    item: String,
    #[prost(uint32, tag = "2")]
    count: u32,
    #[prost(uint64, tag = "3")]
    cents: u64,
}

// === impl Order ===

impl Order {
    /// Builds a new order, as a caller does for each call.
    pub(crate) fn new(id: u64) -> Self {
        Self {
            id,
            customer: "customer-4711@example.org".to_owned(),
            address: "12 Harbour Street, 8001 Zurich".to_owned(),
            paid: true,
            lines: ITEMS.iter().map(|&item| Line { item: item.to_owned(), count: 2, cents: 1490 }).collect(),
        }
    }

    /// Builds an order for each message of `flow`, with the sequence number as its id.
    pub(crate) fn for_each_of(mut flow: Flow) -> impl Iterator<Item = Self> + Send + 'static {
        (0..).map_while(move |id| flow.next().map(|_| Self::new(id)))
    }

    /// Checks that this is the reply to the order with this id.
    pub(crate) fn check(&self, id: u64) -> Result<()> {
        ensure!(self.id == id && self.lines.len() == ITEMS.len(), "order {id} came back as {self:?}");
        Ok(())
    }
}

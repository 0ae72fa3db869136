//! The services of a shop. Two of the three faults are in this code.

use std::time::Duration;

use qmesh::prelude::*;
use tokio::time::sleep;

/// An error from placing an order.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum OrderError {
    /// The call to the stock failed.
    #[error("the stock did not answer: {0}")]
    Stock(Failure),
}

/// An error from charging a customer.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
#[error("not charged: {0}")]
pub(crate) struct Unpaid(String);

/// Takes orders.
#[qmesh::service(name = "shop.Orders")]
pub(crate) trait Orders {
    /// Reserves the item, and returns the name of the stock node that holds it.
    #[idempotent]
    async fn place(&self, cx: &Context, item: u64) -> Result<String, OrderError>;
}

/// Reserves items. Each instance has its own shelf.
#[qmesh::service(name = "shop.Stock")]
pub(crate) trait Stock {
    /// Reserves an item, and returns the name of the node that holds it.
    #[idempotent]
    async fn reserve(&self, cx: &Context, item: u64) -> String;
}

/// Charges customers, one at a time.
#[qmesh::service(name = "shop.Billing")]
pub(crate) trait Billing {
    /// Charges for an item, and records that in the ledger.
    async fn charge(&mut self, cx: &Context, item: u64) -> Result<(), Unpaid>;
    /// Returns the price of an item.
    async fn price(&mut self, item: u64) -> u64;
}

/// Records all sales, one at a time.
#[qmesh::service(name = "shop.Ledger")]
pub(crate) trait Ledger {
    /// Records the sale of an item, at the price that billing returns.
    async fn note(&mut self, cx: &Context, item: u64) -> Result<(), Unpaid>;
}

/// The implementation of `Orders`.
#[derive(Debug)]
pub(crate) struct Counter;

impl Orders for Counter {
    async fn place(&self, cx: &Context, item: u64) -> Result<String, OrderError> {
        cx.client::<StockClient>().reserve(item).await.map_err(OrderError::Stock)
    }
}

/// The implementation of `Stock`.
#[derive(Debug)]
pub(crate) struct Shelves {
    /// The time it takes to find an item.
    pub(crate) search_time: Duration,
}

impl Stock for Shelves {
    async fn reserve(&self, cx: &Context, _item: u64) -> String {
        sleep(self.search_time).await;
        cx.node().to_owned()
    }
}

/// Implements `Billing`. While a charge waits for the ledger, billing handles no other call.
#[derive(Debug)]
pub(crate) struct Till;

impl Billing for Till {
    async fn charge(&mut self, cx: &Context, item: u64) -> Result<(), Unpaid> {
        cx.client::<LedgerClient>().note(item).await.map_err(|error| Unpaid(error.to_string()))
    }

    async fn price(&mut self, item: u64) -> u64 {
        item * 3
    }
}

/// Implements `Ledger`. It calls billing for the price, which deadlocks: billing is waiting for the ledger.
#[derive(Debug)]
pub(crate) struct Book;

impl Ledger for Book {
    async fn note(&mut self, cx: &Context, item: u64) -> Result<(), Unpaid> {
        cx.client::<BillingClient>().price(item).await.map(drop).map_err(|error| Unpaid(error.to_string()))
    }
}

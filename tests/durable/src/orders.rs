//! An order process. Each call changes its receiver again if it is repeated, so the balances reveal a duplicate.

use std::time::Duration;

use qmesh::{NodeBuilder, prelude::*};
use qmesh_store::Configured;
use qmesh_workflows::{Flow, Stop, Workflow};

use super::account::AccountClient;

/// Reserves, charges, waits for the signal `approval`, and ships. Returns the price.
pub const ORDER: Workflow<Order, u64> = Workflow::new("test.Order");
/// The child of an order.
pub const SHIPMENT: Workflow<Order, ()> = Workflow::new("test.Shipment");
/// The account that gets the payments.
pub const SHOP: &str = "shop";
/// The stock that gets the shipped pieces.
pub const SHIPPED: &str = "shipped";
/// The price of a piece.
pub const PIECE_CENTS: u64 = 7;

/// The pieces of one article.
#[qmesh::service(name = "test.Stock")]
pub trait Stock {
    /// Adds or removes pieces.
    async fn book(&mut self, pieces: i64);

    /// Returns the sum of all bookings.
    #[idempotent]
    async fn pieces(&self) -> i64;
}

/// The state of a stock.
#[derive(Debug, Default, Serialize, Deserialize, Describe)]
pub struct Shelf {
    pieces: i64,
}

/// The input of both workflows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    /// The key of the account.
    pub customer: String,
    /// The key of the stock.
    pub article: String,
    /// The quantity.
    pub pieces: u32,
    /// Whether the shipment fails at its end.
    pub is_undeliverable: bool,
}

/// Serves the stocks and both workflows, whose runs stay for `retention` after their end.
pub fn serve(node: NodeBuilder, retention: Duration) -> NodeBuilder {
    node.serve(StockServer::per_key(|_| Shelf::default()).durable(Configured))
        .serve(ORDER.server(order).retention(retention).durable(Configured))
        .serve(SHIPMENT.server(shipment).retention(retention).durable(Configured))
}

async fn order(flow: &mut Flow, order: Order) -> Result<u64, Stop> {
    let stock = flow.client::<StockClient>().by_key(&order.article);
    let [customer, shop] = [&order.customer, SHOP].map(|key| flow.client::<AccountClient>().by_key(key));
    flow.call("reserve", stock.book(-i64::from(order.pieces))).await?;
    flow.undo("release", stock.book(i64::from(order.pieces)));
    let cents = flow.step("quote", |_| quote(order.pieces)).await?;
    flow.call("charge", customer.transfer(SHOP, cents)).await?;
    flow.undo("refund", shop.transfer(&order.customer, cents));
    if !flow.signal::<bool>("approval").await? {
        return Err("declined".into());
    }
    flow.child("ship", SHIPMENT, &order).await?;
    // A completed child no longer compensates itself, and the order can still be cancelled.
    flow.undo("recall", flow.client::<StockClient>().by_key(SHIPPED).book(-i64::from(order.pieces)));
    Ok(cents)
}

async fn shipment(flow: &mut Flow, order: Order) -> Result<(), Stop> {
    let shipped = flow.client::<StockClient>().by_key(SHIPPED);
    flow.call("load", shipped.book(i64::from(order.pieces))).await?;
    flow.undo("unload", shipped.book(-i64::from(order.pieces)));
    flow.sleep("drive", Duration::from_millis(200)).await?;
    if order.is_undeliverable { Err("undeliverable".into()) } else { Ok(()) }
}

async fn quote(pieces: u32) -> Result<u64, Stop> {
    // Gives faults the time to hit a running step.
    tokio::time::sleep(Duration::from_millis(100)).await;
    Ok(u64::from(pieces) * PIECE_CENTS)
}

impl Stock for Shelf {
    async fn book(&mut self, pieces: i64) {
        self.pieces += pieces;
    }

    async fn pieces(&self) -> i64 {
        self.pieces
    }
}

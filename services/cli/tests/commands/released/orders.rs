//! The example `orders` of cc31c7e8, with `each` in place of `all`. Its operations must keep matching the journals of the samples.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{NodeBuilder, Status, prelude::*};
use qmesh_store::Configured;
use qmesh_workflows::{Flow, Stop, Workflow};

pub(super) const ORDER: Workflow<Order, String> = Workflow::new("orders.Order");
pub(super) const SUBSCRIPTION: Workflow<Order, ()> = Workflow::new("orders.Subscription");
const DAY: Duration = Duration::from_hours(24);

/// The idempotency keys that a payment provider would have got.
pub(super) type Charges = Arc<Mutex<Vec<String>>>;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Order {
    articles: Vec<String>,
    cents: u64,
    city: String,
}

#[qmesh::service(name = "orders.Stock")]
pub(crate) trait Stock {
    async fn reserve(&mut self) -> Result<(), Status>;
    async fn release(&mut self);
    #[idempotent]
    async fn left(&self) -> u32;
}

#[qmesh::service(name = "orders.Shipping")]
trait Shipping {
    async fn ship(&mut self, cx: &Context) -> Result<String, Status>;
}

pub(super) fn serve(node: NodeBuilder, charges: Charges) -> NodeBuilder {
    node.serve(ORDER.server(order).dependency(charges).durable(Configured))
        .serve(SUBSCRIPTION.server(subscription).version(1).durable(Configured))
        .serve(StockServer::per_key(|_article| 100_u32).durable(Configured))
        .serve(ShippingServer::per_key(|_city| 0_u32).durable(Configured))
}

pub(super) async fn subscription(flow: &mut Flow, order: Order) -> Result<(), Stop> {
    while !flow.is_long() {
        let parcel = flow.child("order", ORDER, &order).await?;
        flow.set_progress(&parcel);
        flow.race(
            "next",
            async |flow| flow.sleep("month", 30 * DAY).await,
            async |flow| flow.signal("now").await,
        )
        .await?;
    }
    flow.restart(&order)
}

pub(super) async fn order(flow: &mut Flow, Order { articles, cents, city }: Order) -> Result<String, Stop> {
    flow.each("articles", articles, reserve).await?;
    if cents > 10_000 && !flow.signal::<bool>("approved").within(3 * DAY).await? {
        return Err("the order was rejected".into());
    }
    flow.undo_step("refund", |_| async { Ok::<_, Stop>(()) });
    let charges = flow.dependency::<Charges>();
    flow.step("charge", |attempt| {
        charges.lock().push(attempt.id);
        async { Ok::<_, Stop>("receipt".to_owned()) }
    })
    .await?;
    let shipping = flow.client::<ShippingClient>().by_key(&city);
    Ok(flow.call("ship", shipping.ship()).await?)
}

async fn reserve(flow: &mut Flow, article: String) -> Result<(), Stop> {
    let stock = flow.client::<StockClient>().by_key(&article);
    flow.call("reserve", stock.reserve()).await?;
    flow.undo("release", stock.release());
    Ok(())
}

impl Stock for u32 {
    async fn reserve(&mut self) -> Result<(), Status> {
        *self -= 1;
        Ok(())
    }

    async fn release(&mut self) {
        *self += 1;
    }

    async fn left(&self) -> Self {
        *self
    }
}

impl Shipping for u32 {
    async fn ship(&mut self, cx: &Context) -> Result<String, Status> {
        *self += 1;
        Ok(format!("{}-{self}", cx.key()))
    }
}

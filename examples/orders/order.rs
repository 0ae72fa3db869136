//! The order process, as one function.

use std::time::Duration;

use qmesh::prelude::*;
use qmesh_workflows::{Flow, Stop, Workflow};

use crate::partners::{ShippingClient, StockClient, charge, refund};

pub(crate) const ORDER: Workflow<Order, String> = Workflow::new("orders.Order");
pub(crate) const DAY: Duration = Duration::from_hours(24);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) articles: Vec<String>,
    pub(crate) cents: u64,
    pub(crate) city: String,
}

/// Returns the tracking number.
pub(crate) async fn order(flow: &mut Flow, Order { articles, cents, city }: Order) -> Result<String, Stop> {
    flow.set_attribute("city", &city);
    flow.each("articles", articles, reserve).await?;

    if cents > 10_000 && !flow.signal::<bool>("approved").within(3 * DAY).await? {
        return Err("the order was rejected".into());
    }

    let id = flow.id();
    flow.undo_step_with("refund", id.clone(), |id, _| refund(id));
    flow.step("charge", |attempt| charge(attempt, &id, cents)).attempts(5).await?;

    let shipping = flow.client::<ShippingClient>().by_key(&city);
    Ok(flow.call("ship", shipping.ship()).await?)
}

async fn reserve(flow: &mut Flow, article: String) -> Result<(), Stop> {
    let stock = flow.client::<StockClient>().by_key(&article);
    flow.call("reserve", stock.reserve()).await?;
    flow.undo("release", stock.release());
    Ok(())
}

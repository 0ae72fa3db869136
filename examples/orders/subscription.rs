//! A run without an end: it places an order every 30 days, or earlier on request.

use qmesh_workflows::{Flow, Stop, Workflow};

use crate::order::{DAY, ORDER, Order};

pub(crate) const SUBSCRIPTION: Workflow<Order, ()> = Workflow::new("orders.Subscription");

pub(crate) async fn subscription(flow: &mut Flow, order: Order) -> Result<(), Stop> {
    if flow.version() >= 2 {
        flow.sleep("notice", DAY).await?;
    }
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

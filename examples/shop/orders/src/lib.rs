//! The checkout, which is a workflow, and the customers' baskets, which are durable entities.

use std::time::Duration;

use contracts::{Basket, CHECKOUT, Customer, CustomerClient, CustomerServer, Order, StockClient};
use qmesh::{NodeBuilder, durable::Store, prelude::*};
use qmesh_workflows::{Flow, Stop};

/// How long the articles of an unpaid order stay reserved.
pub const RESERVATION: Duration = Duration::from_mins(15);
/// A run is also the record of its order.
const RETENTION: Duration = Duration::from_hours(10 * 365 * 24);

#[derive(Default, Serialize, Deserialize, Describe)]
struct Buyer {
    basket: Basket,
}

pub fn serve(node: NodeBuilder, store: impl Store + Clone) -> NodeBuilder {
    node.serve(CustomerServer::per_key(|_name| Buyer::default()).durable(store.clone()))
        .serve(CHECKOUT.server(checkout).retention(RETENTION).durable(store))
}

async fn checkout(flow: &mut Flow, name: String) -> Result<Order, Stop> {
    let customer = flow.client::<CustomerClient>().by_key(&name);
    let (id, stock) = (flow.id(), flow.client::<StockClient>());
    let basket = flow.call("take", customer.take()).await?;
    if basket.is_empty() {
        return Err("the basket is empty".into());
    }
    flow.undo("put back", customer.put_back(basket.clone()));
    let cents = flow.call("reserve", stock.reserve(&id, basket.clone())).await?;
    flow.undo("release", stock.release(&id));
    let mut order = Order { id, basket, cents, paid: false };
    flow.set_progress(&order);
    flow.signal::<()>("payment").within(RESERVATION).await?;
    order.paid = true;
    flow.set_progress(&order);
    Ok(order)
}

impl Customer for Buyer {
    async fn basket(&self) -> Basket {
        self.basket.clone()
    }

    async fn put(&mut self, article: String, pieces: u32) -> Basket {
        self.basket.insert(article, pieces);
        self.basket.retain(|_, pieces| *pieces > 0);
        self.basket.clone()
    }

    async fn take(&mut self) -> Basket {
        std::mem::take(&mut self.basket)
    }

    async fn put_back(&mut self, basket: Basket) {
        self.basket = basket.into_iter().chain(self.take().await).collect();
    }
}

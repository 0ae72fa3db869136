//! The customer entity: it holds the basket, and calls the stock and the order book.

use contracts::{
    Basket, Customer, CustomerContract, CustomerServer, Order, OrdersClient, ShopError, StockClient,
};
use qmesh::{Server, prelude::*};

#[derive(Default)]
pub struct Buyer {
    basket: Basket,
}

/// The result of a call to a downstream service, which is passed on to the customer.
type Answer<T> = Result<T, CallError<ShopError>>;

pub fn server() -> Server<CustomerContract, Buyer> {
    CustomerServer::per_key(|_name| Buyer::default()).started(Buyer::load)
}

impl Buyer {
    async fn load(&mut self, cx: &Context) -> Answer<()> {
        self.basket = cx.client::<OrdersClient>().basket(cx.key()).await?;
        Ok(())
    }
}

impl Customer for Buyer {
    async fn basket(&mut self) -> Basket {
        self.basket.clone()
    }

    async fn put(&mut self, cx: &Context, article: String, pieces: u32) -> Answer<Basket> {
        let saved = cx.client::<OrdersClient>().put(cx.key(), &article, pieces).await;
        // A failed call may still have changed the stored basket, so make the next call reload it.
        saved.inspect_err(|_| cx.discard_entity())?;
        self.basket.insert(article, pieces);
        self.basket.retain(|_, pieces| *pieces > 0);
        Ok(self.basket.clone())
    }

    async fn order(&mut self, cx: &Context, number: u32) -> Answer<Order> {
        // During a partition, this customer may have changed the basket on another node.
        self.load(cx).await?;
        let (id, basket) = (order_id(cx.key(), number), self.basket.clone());
        let orders: OrdersClient = cx.client();
        if basket.is_empty() {
            // An earlier call placed the order, but its response was lost.
            return orders.find(id).await;
        }
        let cents = cx.client::<StockClient>().reserve(&id, basket.clone()).await?;
        let placed = orders.place(cx.key(), id, basket, cents).await;
        let order = placed.inspect_err(|_| cx.discard_entity())?;
        self.basket.clear();
        Ok(order)
    }

    async fn pay(&mut self, cx: &Context, number: u32) -> Answer<Order> {
        let id = order_id(cx.key(), number);
        cx.client::<StockClient>().sell(&id).await?;
        cx.client::<OrdersClient>().pay(id).await
    }
}

/// Order numbers are unique only per customer, so the id includes the customer's name.
pub fn order_id(customer: &str, number: u32) -> String {
    format!("{customer}/{number}")
}

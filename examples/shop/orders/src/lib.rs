//! The customers. Each is a durable entity that holds a basket and orders, and calls the stock.

use std::collections::BTreeMap;

use contracts::{
    Basket, Customer, CustomerContract, CustomerServer, Order, ShopError, StockClient,
};
use qmesh::{Server, durable::Store, prelude::*};

#[derive(Default, Serialize, Deserialize, Describe)]
pub struct Buyer {
    basket: Basket,
    orders: BTreeMap<u32, Order>,
}

pub fn server(store: impl Store) -> Server<CustomerContract, Buyer> {
    CustomerServer::per_key(|_name| Buyer::default()).durable(store)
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

    async fn order(&mut self, cx: &Context, number: u32) -> Result<Order, CallError<ShopError>> {
        // After an order the basket is empty, so a repeated call returns that order.
        if !self.basket.is_empty() {
            let id = order_id(cx, number);
            let cents = cx.client::<StockClient>().reserve(&id, self.basket.clone()).await?;
            let paid = self.orders.get(&number).is_some_and(|order| order.paid);
            let basket = std::mem::take(&mut self.basket);
            self.orders.insert(number, Order { id, basket, cents, paid });
        }
        self.find(cx, number).await.map_err(CallError::Service)
    }

    async fn pay(&mut self, cx: &Context, number: u32) -> Result<Order, CallError<ShopError>> {
        let order = self.find(cx, number).await.map_err(CallError::Service)?;
        cx.client::<StockClient>().sell(&order.id).await?;
        self.orders.insert(number, Order { paid: true, ..order });
        Ok(self.orders[&number].clone())
    }

    async fn find(&self, cx: &Context, number: u32) -> Result<Order, ShopError> {
        self.orders.get(&number).cloned().ok_or_else(|| ShopError::NoOrder(order_id(cx, number)))
    }
}

/// Order numbers are unique only per customer, so the id includes the customer's name.
fn order_id(cx: &Context, number: u32) -> String {
    format!("{}/{number}", cx.key())
}

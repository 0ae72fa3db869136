//! What the programs of the shop say to each other.

use std::collections::BTreeMap;

use qmesh::prelude::*;

/// Articles, with how many pieces of each.
pub type Basket = BTreeMap<String, u32>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Article {
    pub name: String,
    pub cents: u32,
    /// How many pieces can still be ordered.
    pub pieces: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    /// The customer, and the customer's own number for it: `ada/1`.
    pub id: String,
    pub basket: Basket,
    pub cents: u32,
    pub paid: bool,
}

#[qmesh::service(name = "shop.Stock")]
pub trait Stock {
    /// Sets the price of an article, and how many pieces can be ordered.
    async fn count(&mut self, article: Article) -> Result<(), ShopError>;
    #[idempotent]
    async fn articles(&mut self) -> Result<Vec<Article>, ShopError>;
    /// Reserves all that is in the basket, or nothing, and returns the price in cents.
    #[idempotent]
    async fn reserve(&mut self, order: String, basket: Basket) -> Result<u32, ShopError>;
    /// Keeps what is reserved for an order, since the order is paid.
    #[idempotent]
    async fn sell(&mut self, order: String) -> Result<(), ShopError>;
}

#[qmesh::service(name = "shop.Orders")]
pub trait Orders {
    #[idempotent]
    async fn basket(&mut self, customer: String) -> Result<Basket, ShopError>;
    #[idempotent]
    async fn put(
        &mut self,
        customer: String,
        article: String,
        pieces: u32,
    ) -> Result<(), ShopError>;
    /// Writes an order down, and empties the basket of the customer.
    #[idempotent]
    async fn place(
        &mut self,
        customer: String,
        order: String,
        basket: Basket,
        cents: u32,
    ) -> Result<Order, ShopError>;
    #[idempotent]
    async fn pay(&mut self, order: String) -> Result<Order, ShopError>;
    #[idempotent]
    async fn find(&mut self, order: String) -> Result<Order, ShopError>;
}

/// Does what a customer asks for, one thing after the other. The key is the customer's name.
#[qmesh::service(name = "shop.Customer")]
pub trait Customer {
    #[idempotent]
    async fn basket(&mut self) -> Basket;
    /// Sets how many pieces of an article are in the basket.
    #[idempotent]
    async fn put(
        &mut self,
        cx: &Context,
        article: String,
        pieces: u32,
    ) -> Result<Basket, CallError<ShopError>>;
    /// Orders what is in the basket.
    #[idempotent]
    async fn order(&mut self, cx: &Context, number: u32) -> Result<Order, CallError<ShopError>>;
    #[idempotent]
    async fn pay(&mut self, cx: &Context, number: u32) -> Result<Order, CallError<ShopError>>;
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum ShopError {
    #[error("there is no article {0}")]
    NoArticle(String),
    #[error("only {left} of {article} are left")]
    TooFew { article: String, left: u32 },
    #[error("there is no order {0}")]
    NoOrder(String),
    #[error("order {0} has other articles: choose a new number")]
    Taken(String),
    #[error("nothing is reserved for order {0}: fill the basket and order again")]
    Expired(String),
    #[error("the database failed: {0}")]
    Database(String),
}

/// The error of a database cannot travel, but its text can.
#[cfg(feature = "rusqlite")]
impl From<rusqlite::Error> for ShopError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Database(error.to_string())
    }
}

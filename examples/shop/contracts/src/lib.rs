//! The contracts and types that the shop's programs share.

use std::collections::BTreeMap;

use qmesh::prelude::*;

/// The quantity of each article, by name.
pub type Basket = BTreeMap<String, u32>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Article {
    pub name: String,
    pub cents: u32,
    /// The quantity that is still available to order.
    pub pieces: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    /// The customer's name and their order number, such as `ada/1`.
    pub id: String,
    pub basket: Basket,
    pub cents: u32,
    pub paid: bool,
}

/// Orders the basket of the customer with this name, and waits for the signal `payment`.
#[cfg(feature = "workflows")]
pub const CHECKOUT: qmesh_workflows::Workflow<String, Order> =
    qmesh_workflows::Workflow::new("shop.Checkout");

#[qmesh::service(name = "shop.Stock")]
pub trait Stock {
    /// Sets the price and the available quantity of an article.
    async fn count(&mut self, article: Article) -> Result<(), ShopError>;
    #[idempotent]
    async fn articles(&mut self) -> Result<Vec<Article>, ShopError>;
    /// Reserves the whole basket atomically, and returns the price in cents.
    #[idempotent]
    async fn reserve(&mut self, order: String, basket: Basket) -> Result<u32, ShopError>;
    /// Returns an order's articles to the shelves.
    #[idempotent]
    async fn release(&mut self, order: String) -> Result<(), ShopError>;
}

/// One customer's basket. The key is the customer's name.
#[qmesh::service(name = "shop.Customer")]
pub trait Customer {
    #[idempotent]
    async fn basket(&self) -> Basket;
    /// Sets the quantity of an article in the basket.
    #[idempotent]
    async fn put(&mut self, article: String, pieces: u32) -> Basket;
    /// Empties the basket, and returns its contents.
    async fn take(&mut self) -> Basket;
    /// Undoes `take`. A quantity that the customer has set since then stays.
    async fn put_back(&mut self, basket: Basket);
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum ShopError {
    #[error("there is no article {0}")]
    NoArticle(String),
    #[error("only {left} of {article} are left")]
    TooFew { article: String, left: u32 },
    #[error("the database failed: {0}")]
    Database(String),
}

/// A database error is not serializable, so send its message instead.
#[cfg(feature = "rusqlite")]
impl From<rusqlite::Error> for ShopError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Database(error.to_string())
    }
}

//! The contract of a shopping cart. Types that derive `Describe` can be used from any language.

use std::collections::BTreeMap;

use bytes::Bytes;
use qmesh::{Code, ErrorCode, prelude::*};

/// A shopping cart.
#[qmesh::service(name = "shop.Cart")]
pub trait Cart {
    /// Adds an item to the cart, and returns the new number of items.
    async fn add_item(&mut self, item: Item) -> Result<u32, CartError>;
    /// Removes an item and returns it.
    async fn remove_item(&mut self, id: u64) -> Result<Item, NoItem>;
    /// Returns the item with this id, if it is in the cart.
    #[idempotent]
    async fn item(&self, id: u64) -> Option<Item>;
    /// Returns all items, ordered by id.
    #[idempotent]
    async fn items(&self) -> Vec<Item>;
    /// Returns the total price, in cents.
    #[idempotent]
    async fn total(&self) -> i64;
    /// Empties the cart.
    #[oneway]
    async fn clear(&mut self);
    /// Adds a stream of items to the cart, and returns how many were received.
    async fn add_many(&mut self, items: Receiver<Item>) -> Result<u32, CartError>;
    /// Streams the items that are currently in the cart.
    async fn list(&self) -> Receiver<Item>;
    /// Counts from 1, with a delay before each number.
    async fn count(&self, to: u32, every_ms: u16) -> Receiver<u32>;
    /// Responds to each price with the discounted price.
    async fn discount(&self, percent: u8, prices: Receiver<i64>) -> Receiver<i64>;
    /// Returns the name of the caller: `client/NAME`.
    async fn whoami(&self, cx: &Context) -> String;
    /// Callable only from Rust, because `Audit` does not derive `Describe`.
    async fn audit(&self) -> Audit;
}

/// A product in the cart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Describe)]
pub struct Item {
    /// The catalogue number.
    pub id: u64,
    /// The display name.
    pub name: String,
    /// The price in cents.
    pub cents: i64,
    /// The size, if the item has one.
    pub size: Option<Size>,
    /// How the item reaches the buyer.
    pub delivery: Option<Delivery>,
    /// Free-form attributes, such as the colour.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// A picture.
    pub picture: Option<Bytes>,
}

/// The size class of an item.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, Describe)]
pub enum Size {
    /// Fits into a letter box.
    Small,
    /// Needs a parcel.
    Large,
}

/// The delivery method for an item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Describe)]
pub enum Delivery {
    /// The buyer collects the item.
    Pickup,
    /// By post.
    Post {
        /// The postal address.
        address: String,
    },
    /// To the parcel locker with this number.
    Locker(u32),
}

/// An error from adding an item. It specifies no status code, so external clients see ABORTED.
#[derive(Debug, PartialEq, thiserror::Error, Serialize, Deserialize, Describe)]
pub enum CartError {
    /// The name of the item is empty.
    #[error("an item needs a name")]
    Nameless,
    /// The cart has reached its item limit.
    #[error("the cart is full: it takes {0} items")]
    Full(u32),
    /// The stream of items was aborted.
    #[error("the stream of items was aborted")]
    Incomplete,
}

/// The cart has no item with this id. External clients see NOT_FOUND.
#[derive(Debug, PartialEq, thiserror::Error, Serialize, Deserialize, Describe)]
#[error("the cart has no item {id}")]
pub struct NoItem {
    /// The requested id.
    pub id: u64,
}

impl ErrorCode for NoItem {
    fn code(&self) -> Code {
        Code::NotFound
    }
}

/// A type that only Rust programs can read.
#[derive(Debug, Serialize, Deserialize)]
pub struct Audit {
    /// The number of items.
    pub items: usize,
}

//! The contract of a shopping cart. Types that derive `Describe` can travel to programs in any language.

use std::collections::BTreeMap;

use bytes::Bytes;
use qmesh::{Code, ErrorCode, prelude::*};

/// A shopping cart.
#[qmesh::service(name = "shop.Cart")]
pub trait Cart {
    /// Puts an item into the cart, and returns the number of items there.
    async fn add_item(&mut self, item: Item) -> Result<u32, CartError>;
    /// Takes an item out.
    async fn remove_item(&mut self, id: u64) -> Result<Item, NoItem>;
    /// The item with this id, if the cart has it.
    #[idempotent]
    async fn item(&self, id: u64) -> Option<Item>;
    /// All items, by their ids.
    #[idempotent]
    async fn items(&self) -> Vec<Item>;
    /// The price of all items, in cents.
    #[idempotent]
    async fn total(&self) -> i64;
    /// Empties the cart.
    #[oneway]
    async fn clear(&mut self);
    /// Puts many items into the cart, and returns how many have come.
    async fn add_many(&mut self, items: Receiver<Item>) -> Result<u32, CartError>;
    /// The items that the cart has now, one by one.
    async fn list(&self) -> Receiver<Item>;
    /// Counts from 1, with a pause before each number.
    async fn count(&self, to: u32, every_ms: u16) -> Receiver<u32>;
    /// Answers each price with that price, less a discount.
    async fn discount(&self, percent: u8, prices: Receiver<i64>) -> Receiver<i64>;
    /// The name of the caller: `client/NAME`.
    async fn whoami(&self, cx: &Context) -> String;
    /// Works from Rust only, since `Audit` does not derive `Describe`.
    async fn audit(&self) -> Audit;
}

/// Something to buy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Describe)]
pub struct Item {
    /// The number in the catalogue.
    pub id: u64,
    /// The name for people.
    pub name: String,
    /// The price in cents.
    pub cents: i64,
    /// The size, if the item has one.
    pub size: Option<Size>,
    /// How the item reaches the buyer.
    pub delivery: Option<Delivery>,
    /// Texts by name, such as the colour.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// A picture.
    pub picture: Option<Bytes>,
}

/// How large an item is.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, Describe)]
pub enum Size {
    /// Fits into a letter box.
    Small,
    /// Needs a parcel.
    Large,
}

/// How an item reaches the buyer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, Describe)]
pub enum Delivery {
    /// The buyer fetches the item.
    Pickup,
    /// By post.
    Post {
        /// Where to.
        address: String,
    },
    /// Into the locker with this number.
    Locker(u32),
}

/// Why an item was not added. This error names no code, so callers from outside see ABORTED.
#[derive(Debug, PartialEq, thiserror::Error, Serialize, Deserialize, Describe)]
pub enum CartError {
    /// The name of the item is empty.
    #[error("an item needs a name")]
    Nameless,
    /// The cart has as many items as it takes.
    #[error("the cart is full: it takes {0} items")]
    Full(u32),
    /// The stream of items broke off.
    #[error("the items broke off")]
    Incomplete,
}

/// The cart has no item with this id. Callers from outside see NOT_FOUND.
#[derive(Debug, PartialEq, thiserror::Error, Serialize, Deserialize, Describe)]
#[error("the cart has no item {id}")]
pub struct NoItem {
    /// The id that was asked for.
    pub id: u64,
}

impl ErrorCode for NoItem {
    fn code(&self) -> Code {
        Code::NotFound
    }
}

/// What only Rust programs can read.
#[derive(Debug, Serialize, Deserialize)]
pub struct Audit {
    /// The number of items.
    pub items: usize,
}

//! The implementation of the contract. It does not depend on the gateway.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, stream};
use qmesh::prelude::*;

use super::contract::{Audit, Cart, CartError, Item, NoItem};

/// Maximum number of items in a cart.
const ITEMS_MAX: u32 = 1000;

/// The items in one cart, by id.
#[derive(Debug, Default)]
pub(crate) struct Basket(BTreeMap<u64, Item>);

impl Cart for Basket {
    async fn add_item(&mut self, item: Item) -> Result<u32, CartError> {
        if item.name.is_empty() {
            return Err(CartError::Nameless);
        }
        let count = self.0.len() + usize::from(!self.0.contains_key(&item.id));
        let count = u32::try_from(count).ok().filter(|count| *count <= ITEMS_MAX);
        let count = count.ok_or(CartError::Full(ITEMS_MAX))?;
        self.0.insert(item.id, item);
        Ok(count)
    }

    async fn remove_item(&mut self, id: u64) -> Result<Item, NoItem> {
        self.0.remove(&id).ok_or(NoItem { id })
    }

    async fn item(&self, id: u64) -> Option<Item> {
        self.0.get(&id).cloned()
    }

    async fn items(&self) -> Vec<Item> {
        self.0.values().cloned().collect()
    }

    async fn total(&self) -> i64 {
        self.0.values().map(|item| item.cents).fold(0, i64::saturating_add)
    }

    async fn clear(&mut self) {
        self.0.clear();
    }

    async fn add_many(&mut self, mut items: Receiver<Item>) -> Result<u32, CartError> {
        let mut added = 0_u32;
        while let Some(item) = items.recv().await.map_err(|_aborted| CartError::Incomplete)? {
            self.add_item(item).await?;
            added = added.saturating_add(1);
        }
        Ok(added)
    }

    async fn list(&self) -> Receiver<Item> {
        Receiver::of(self.items().await)
    }

    async fn count(&self, to: u32, every_ms: u16) -> Receiver<u32> {
        Receiver::from_stream(stream::iter(1..=to).then(move |number| async move {
            tokio::time::sleep(Duration::from_millis(every_ms.into())).await;
            Ok(number)
        }))
    }

    async fn discount(&self, percent: u8, prices: Receiver<i64>) -> Receiver<i64> {
        prices.map(move |price| price - price / 100 * i64::from(percent.min(100)))
    }

    async fn whoami(&self, cx: &Context) -> String {
        cx.on_behalf_of().unwrap_or_else(|| cx.caller()).to_string()
    }

    async fn audit(&self) -> Audit {
        Audit { items: self.0.len() }
    }
}

//! The code of docs/guides/fencing.md. A test compares the two.

use qmesh::prelude::*;

use super::Database;

#[qmesh::service(name = "shop.Cart")]
pub trait Cart {
    async fn add(&mut self, cx: &Context, item: String) -> Result<usize, String>;
    #[idempotent]
    async fn items(&self) -> Vec<String>;
}

/// A cart as stored in the database.
#[derive(Clone, Default)]
pub struct Row {
    /// The epoch of the only activation that may write.
    pub epoch: u64,
    pub items: Vec<String>,
}

pub struct Basket {
    items: Vec<String>,
    database: Database,
}

pub fn server(database: Database) -> qmesh::Server<CartContract, Basket> {
    let basket = move |_key: &str| Basket { items: Vec::new(), database: database.clone() };
    CartServer::per_key(basket).started(Basket::load)
}

impl Cart for Basket {
    async fn add(&mut self, cx: &Context, item: String) -> Result<usize, String> {
        self.items.push(item);
        // After a failure, memory and database may differ, so the next call reloads the cart.
        self.save(cx).await.inspect_err(|_| cx.discard_entity())?;
        Ok(self.items.len())
    }

    async fn items(&self) -> Vec<String> {
        self.items.clone()
    }
}

impl Basket {
    /// Reads the cart and fences off earlier activations in the same transaction.
    async fn load(&mut self, cx: &Context) -> Result<(), String> {
        let fence = |row: &mut Row| {
            if row.epoch >= cx.epoch() {
                cx.observe_epoch(row.epoch); // the next attempt gets a higher one
                return Err("a newer activation owns this cart".to_owned());
            }
            row.epoch = cx.epoch();
            Ok(row.items.clone())
        };
        self.items = self.database.transaction(cx.key(), fence).await?;
        Ok(())
    }

    async fn save(&self, cx: &Context) -> Result<(), String> {
        let write = |row: &mut Row| {
            if row.epoch != cx.epoch() {
                return Err("a newer activation owns this cart".to_owned());
            }
            row.items.clone_from(&self.items);
            Ok(())
        };
        self.database.transaction(cx.key(), write).await
    }
}

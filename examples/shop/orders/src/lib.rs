//! The order book: stores baskets, orders and their payment status.

use std::path::PathBuf;

use contracts::{Basket, Order, Orders, OrdersContract, OrdersServer, ShopError};
use qmesh::{Server, prelude::*};
use rusqlite::{Connection, OptionalExtension, params};

/// The `[orders]` table of the settings.
#[derive(Clone, Deserialize)]
pub struct Settings {
    pub database: PathBuf,
}

pub struct Book(Connection);

pub fn server(settings: Settings) -> Server<OrdersContract, Book> {
    OrdersServer::try_new(move || Book::open(&settings))
}

impl Orders for Book {
    async fn basket(&mut self, customer: String) -> Result<Basket, ShopError> {
        let sql = "SELECT article, pieces FROM baskets WHERE customer = ?1 AND pieces > 0";
        Ok(self.lines(sql, &customer)?)
    }

    async fn put(
        &mut self,
        customer: String,
        article: String,
        pieces: u32,
    ) -> Result<(), ShopError> {
        let sql = "INSERT OR REPLACE INTO baskets VALUES (?1, ?2, ?3)";
        self.0.execute(sql, params![customer, article, pieces])?;
        Ok(())
    }

    async fn place(
        &mut self,
        customer: String,
        order: String,
        basket: Basket,
        cents: u32,
    ) -> Result<Order, ShopError> {
        self.write(&customer, &order, &basket, cents)?;
        self.find(order).await
    }

    async fn pay(&mut self, order: String) -> Result<Order, ShopError> {
        let sql = "UPDATE orders SET paid = TRUE WHERE id = ?1";
        self.0.execute(sql, [&order])?;
        self.find(order).await
    }

    async fn find(&mut self, order: String) -> Result<Order, ShopError> {
        self.read(&order)?.ok_or(ShopError::NoOrder(order))
    }
}

impl Book {
    fn open(settings: &Settings) -> rusqlite::Result<Self> {
        let db = Connection::open(&settings.database)?;
        db.execute_batch(include_str!("schema.sql"))?;
        Ok(Self(db))
    }

    fn write(
        &mut self,
        customer: &str,
        order: &str,
        basket: &Basket,
        cents: u32,
    ) -> rusqlite::Result<()> {
        let db = self.0.transaction()?;
        let sql = "INSERT INTO orders VALUES (?1, ?2, FALSE) ON CONFLICT DO UPDATE SET cents = ?2";
        db.execute(sql, params![order, cents])?;
        db.execute("DELETE FROM lines WHERE id = ?1", [order])?;
        for (article, pieces) in basket {
            db.execute("INSERT INTO lines VALUES (?1, ?2, ?3)", params![order, article, pieces])?;
        }
        db.execute("DELETE FROM baskets WHERE customer = ?1 AND pieces > 0", [customer])?;
        db.commit()
    }

    fn read(&self, order: &str) -> rusqlite::Result<Option<Order>> {
        let basket = self.lines("SELECT article, pieces FROM lines WHERE id = ?1", order)?;
        let sql = "SELECT cents, paid FROM orders WHERE id = ?1";
        let order = self.0.query_row(sql, [order], |row| {
            Ok(Order { id: order.to_owned(), basket, cents: row.get(0)?, paid: row.get(1)? })
        });
        order.optional()
    }

    /// Queries articles and their quantities. `of` is the customer or order id that `sql` takes.
    fn lines(&self, sql: &str, of: &str) -> rusqlite::Result<Basket> {
        let mut lines = self.0.prepare(sql)?;
        lines.query_map([of], |row| Ok((row.get(0)?, row.get(1)?)))?.collect()
    }
}

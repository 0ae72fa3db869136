//! The stock: stores the articles on the shelves and the reservations for each order.

use std::{path::PathBuf, time::Duration};

use contracts::{Article, Basket, ShopError, Stock, StockContract, StockServer};
use qmesh::{Server, prelude::*};
use rusqlite::{Connection, OptionalExtension, Row, params};

/// The `[stock]` table of the settings.
#[derive(Clone, Deserialize)]
pub struct Settings {
    pub database: PathBuf,
    /// How long the articles of an unpaid order stay reserved.
    pub reserve: Duration,
}

/// The actor that owns the database. It handles one call at a time.
pub struct Shelves {
    db: Connection,
    reserve: Duration,
}

pub fn server(settings: Settings) -> Server<StockContract, Shelves> {
    StockServer::try_new(move || Shelves::open(&settings))
        .every(Duration::from_secs(60), Shelves::give_back)
}

impl Stock for Shelves {
    async fn count(&mut self, article: Article) -> Result<(), ShopError> {
        let Article { name, cents, pieces } = article;
        let sql = "INSERT OR REPLACE INTO articles VALUES (?1, ?2, ?3)";
        self.db.execute(sql, params![name, cents, pieces])?;
        Ok(())
    }

    async fn articles(&mut self) -> Result<Vec<Article>, ShopError> {
        Ok(self.list()?)
    }

    /// Idempotent per order. Returning early rolls the transaction back.
    async fn reserve(&mut self, order: String, basket: Basket) -> Result<u32, ShopError> {
        let db = self.db.transaction()?;
        let before = reserved(&db, &order)?;
        if before.is_empty() {
            for (article, &pieces) in &basket {
                let sql = "SELECT pieces FROM articles WHERE name = ?1";
                match db.query_row(sql, [article], |row| row.get(0)).optional()? {
                    None => return Err(ShopError::NoArticle(article.clone())),
                    Some(left) if left < pieces => {
                        return Err(ShopError::TooFew { article: article.clone(), left });
                    }
                    Some(_) => {}
                }
                let sql = "INSERT INTO reserved SELECT ?1, name, ?3, cents, unixepoch() + ?4
                           FROM articles WHERE name = ?2";
                db.execute(sql, params![order, article, pieces, self.reserve.as_secs_f64()])?;
            }
        } else if before != basket {
            return Err(ShopError::Taken(order));
        }
        let sql = "SELECT coalesce(sum(pieces * cents), 0) FROM reserved WHERE id = ?1";
        let cents = db.query_row(sql, [&order], |row| row.get(0))?;
        db.commit()?;
        Ok(cents)
    }

    async fn sell(&mut self, order: String) -> Result<(), ShopError> {
        let sql = "UPDATE reserved SET until = NULL WHERE id = ?1";
        match self.db.execute(sql, [&order])? {
            0 => Err(ShopError::Expired(order)),
            _ => Ok(()),
        }
    }
}

impl Shelves {
    fn open(settings: &Settings) -> rusqlite::Result<Self> {
        let db = Connection::open(&settings.database)?;
        db.execute_batch(include_str!("schema.sql"))?;
        Ok(Self { db, reserve: settings.reserve })
    }

    /// Releases expired reservations. Runs once a minute.
    async fn give_back(&mut self, _cx: &Context) -> rusqlite::Result<()> {
        self.db.execute("DELETE FROM reserved WHERE until <= unixepoch()", [])?;
        Ok(())
    }

    fn list(&self) -> rusqlite::Result<Vec<Article>> {
        let mut articles =
            self.db.prepare("SELECT name, cents, pieces FROM articles ORDER BY name")?;
        let read = |row: &Row<'_>| {
            Ok(Article { name: row.get(0)?, cents: row.get(1)?, pieces: row.get(2)? })
        };
        articles.query_map([], read)?.collect()
    }
}

fn reserved(db: &Connection, order: &str) -> rusqlite::Result<Basket> {
    let mut reserved = db.prepare("SELECT article, pieces FROM reserved WHERE id = ?1")?;
    reserved.query_map([order], |row| Ok((row.get(0)?, row.get(1)?)))?.collect()
}

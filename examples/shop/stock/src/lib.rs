//! The stock: stores the articles on the shelves and the reservations for each order.

use std::path::PathBuf;

use contracts::{Article, Basket, ShopError, Stock, StockContract, StockServer};
use qmesh::{Server, prelude::*};
use rusqlite::{Connection, OptionalExtension, Row, params};

/// The `[stock]` table of the settings.
#[derive(Clone, Deserialize)]
pub struct Settings {
    pub database: PathBuf,
}

/// The actor that owns the database. It handles one call at a time.
pub struct Shelves {
    db: Connection,
}

pub fn server(settings: Settings) -> Server<StockContract, Shelves> {
    StockServer::try_new(move || Shelves::open(&settings))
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
        if !db.prepare("SELECT 1 FROM reserved WHERE id = ?1")?.exists([&order])? {
            for (article, &pieces) in &basket {
                let sql = "SELECT pieces FROM articles WHERE name = ?1";
                match db.query_row(sql, [article], |row| row.get(0)).optional()? {
                    None => return Err(ShopError::NoArticle(article.clone())),
                    Some(left) if left < pieces => {
                        return Err(ShopError::TooFew { article: article.clone(), left });
                    }
                    Some(_) => {}
                }
                let sql = "INSERT INTO reserved (id, article, pieces, cents)
                           SELECT ?1, name, ?3, cents FROM articles WHERE name = ?2";
                db.execute(sql, params![order, article, pieces])?;
            }
        }
        let sql = "SELECT coalesce(sum(pieces * cents), 0) FROM reserved WHERE id = ?1";
        let cents = db.query_row(sql, [&order], |row| row.get(0))?;
        db.commit()?;
        Ok(cents)
    }

    async fn release(&mut self, order: String) -> Result<(), ShopError> {
        self.db.execute("DELETE FROM reserved WHERE id = ?1", [order])?;
        Ok(())
    }
}

impl Shelves {
    fn open(settings: &Settings) -> rusqlite::Result<Self> {
        let db = Connection::open(&settings.database)?;
        db.execute_batch(include_str!("schema.sql"))?;
        Ok(Self { db })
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

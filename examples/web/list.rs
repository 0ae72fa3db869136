//! The contract of the list, and the service that keeps the list in a store.

use std::sync::Arc;

use qmesh::prelude::*;

use crate::store::{Content, Store};

/// How many items the list holds.
const ITEMS: usize = 200;
/// How many characters an item has.
const CHARACTERS: usize = 200;
/// How many ids of removed items are remembered.
const REMOVED: usize = 1000;

/// A shared list. Each change may be repeated, so a page retries it even if its outcome is unknown.
#[qmesh::service(name = "web.List")]
pub trait List {
    /// Adds an item, unless the list has or had one with this id.
    #[idempotent]
    async fn add(&mut self, id: u64, text: String) -> Result<(), ListError>;

    /// Ticks an item off, or takes that back.
    #[idempotent]
    async fn set_done(&mut self, id: u64, done: bool) -> Result<(), ListError>;

    /// Removes an item.
    #[idempotent]
    async fn remove(&mut self, id: u64) -> Result<(), ListError>;

    /// The list as it is now, and again after each change. A slow reader skips states.
    async fn watch(&self, cx: &Context) -> Receiver<View>;
}

/// A line of the list.
#[derive(Clone, Debug, Serialize, Deserialize, Describe)]
pub struct Item {
    /// Chosen at random by the page that adds the item.
    pub id: u64,
    /// What the user has typed.
    pub text: String,
    /// Whether the item is ticked off.
    pub done: bool,
}

/// What a page shows.
#[derive(Debug, Serialize, Deserialize, Describe)]
pub struct View {
    /// The items, the oldest first.
    pub items: Vec<Item>,
    /// The node that serves the list.
    pub node: String,
    /// The id of that node's process.
    pub process: u32,
}

/// Why the list was not changed.
#[derive(Debug, Serialize, Deserialize, Describe, thiserror::Error)]
pub enum ListError {
    /// The list has no room.
    #[error("The list is full. Remove an item first.")]
    Full,
    /// The text is empty or too long.
    #[error("An item has 1 to {CHARACTERS} characters.")]
    Length,
    /// The file cannot be written.
    #[error("The list cannot be saved: {0}")]
    Disk(String),
}

/// The service.
#[derive(Debug)]
pub struct Stored(pub(crate) Arc<Store>);

impl List for Stored {
    async fn add(&mut self, id: u64, text: String) -> Result<(), ListError> {
        let text = text.trim().to_owned();
        if !(1..=CHARACTERS).contains(&text.chars().count()) {
            return Err(ListError::Length);
        }
        self.0
            .change(move |Content { items, removed }| {
                if removed.contains(&id) || items.iter().any(|item| item.id == id) {
                    return Ok(());
                }
                if items.len() >= ITEMS {
                    return Err(ListError::Full);
                }
                items.push(Item { id, text, done: false });
                Ok(())
            })
            .await
    }

    async fn set_done(&mut self, id: u64, done: bool) -> Result<(), ListError> {
        self.0
            .change(move |content| {
                content.items.iter_mut().filter(|item| item.id == id).for_each(|item| item.done = done);
                Ok(())
            })
            .await
    }

    async fn remove(&mut self, id: u64) -> Result<(), ListError> {
        self.0
            .change(move |Content { items, removed }| {
                removed.extend(items.extract_if(.., |item| item.id == id).map(|item| item.id));
                removed.drain(..removed.len().saturating_sub(REMOVED));
                Ok(())
            })
            .await
    }

    async fn watch(&self, cx: &Context) -> Receiver<View> {
        let (mut contents, node) = (self.0.subscribe(), cx.node().to_owned());
        contents.mark_changed();
        Receiver::from_stream(futures_util::stream::unfold((contents, node), async |(mut contents, node)| {
            contents.changed().await.ok()?;
            let items = contents.borrow_and_update().items.clone();
            Some((Ok(View { items, node: node.clone(), process: std::process::id() }), (contents, node)))
        }))
    }
}

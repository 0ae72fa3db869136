//! The contract of the list, and an implementation that persists it in a store.

use std::sync::Arc;

use qmesh::prelude::*;

use crate::store::{Content, Store};

/// Maximum number of items in the list.
const ITEMS_MAX: usize = 200;
/// Maximum length of an item, in characters.
const CHARACTERS_MAX: usize = 200;
/// Maximum number of removed ids to track.
const REMOVED_MAX: usize = 1000;

/// A shared list. Every change is idempotent, so a page can retry it when the outcome is unknown.
#[qmesh::service(name = "web.List")]
pub trait List {
    /// Adds an item, unless its id has been used before.
    #[idempotent]
    async fn add(&mut self, id: u64, text: String) -> Result<(), ListError>;

    /// Marks an item as done or not done.
    #[idempotent]
    async fn set_done(&mut self, id: u64, done: bool) -> Result<(), ListError>;

    /// Removes an item.
    #[idempotent]
    async fn remove(&mut self, id: u64) -> Result<(), ListError>;

    /// Streams the current list, then the list after each change. A slow reader skips updates.
    async fn watch(&self, cx: &Context) -> Receiver<View>;
}

/// An entry in the list.
#[derive(Clone, Debug, Serialize, Deserialize, Describe)]
pub struct Item {
    /// Chosen at random by the page that adds the item.
    pub id: u64,
    /// The text that the user typed.
    pub text: String,
    /// Whether the item is done.
    pub done: bool,
}

/// The state that a page displays.
#[derive(Debug, Serialize, Deserialize, Describe)]
pub struct View {
    /// The items, oldest first.
    pub items: Vec<Item>,
    /// The node that serves the list.
    pub node: String,
    /// The process id of that node.
    pub process: u32,
}

/// An error from changing the list.
#[derive(Debug, Serialize, Deserialize, Describe, thiserror::Error)]
pub enum ListError {
    /// The list is full.
    #[error("The list is full. Remove an item first.")]
    Full,
    /// The text is empty or too long.
    #[error("An item has 1 to {CHARACTERS_MAX} characters.")]
    Length,
    /// The file cannot be written.
    #[error("The list cannot be saved: {0}")]
    Disk(String),
}

/// The implementation of the list.
#[derive(Debug)]
pub struct StoredList(pub(crate) Arc<Store>);

impl List for StoredList {
    async fn add(&mut self, id: u64, text: String) -> Result<(), ListError> {
        let text = text.trim().to_owned();
        if !(1..=CHARACTERS_MAX).contains(&text.chars().count()) {
            return Err(ListError::Length);
        }
        self.0
            .change(move |Content { items, removed }| {
                if removed.contains(&id) || items.iter().any(|item| item.id == id) {
                    return Ok(());
                }
                if items.len() >= ITEMS_MAX {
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
                removed.drain(..removed.len().saturating_sub(REMOVED_MAX));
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

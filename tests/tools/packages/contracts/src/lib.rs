//! A contract with every method shape. Without qmesh's `node` feature, it is only a trait and its types.

use qmesh::prelude::*;

/// A line in the book.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, qmesh::Describe)]
pub struct Line {
    /// The author.
    pub by: String,
    /// The text.
    pub text: String,
}

/// An error from adding a line.
#[derive(Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize, qmesh::Describe)]
pub enum Refused {
    /// The line is empty.
    #[error("the line is empty")]
    Empty,
    /// A downstream service failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// A guest book.
#[qmesh::service(name = "guests.Book")]
pub trait Book {
    /// Adds a line and returns how many there are.
    async fn sign(&mut self, cx: &Context, text: String) -> Result<u64, Refused>;
    /// All lines.
    async fn lines(&self) -> Receiver<Line>;
    /// A reference to this book.
    async fn bookmark(&self, cx: &Context) -> qmesh::Remote<BookClient>;
    /// Removes all lines.
    #[oneway]
    async fn clear(&mut self);
}

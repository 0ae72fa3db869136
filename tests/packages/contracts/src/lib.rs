//! A contract of every shape. Without the feature `node` of qmesh, it is a trait and its types.

use qmesh::prelude::*;

/// A line in the book.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, qmesh::Describe)]
pub struct Line {
    /// Who wrote it.
    pub by: String,
    /// What it says.
    pub text: String,
}

/// Why the book takes no line.
#[derive(Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize, qmesh::Describe)]
pub enum Refused {
    /// The line says nothing.
    #[error("the line is empty")]
    Empty,
    /// A service behind the book failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// A book for guests.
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

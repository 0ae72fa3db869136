//! Two nodes that talk over QUIC: `desk` serves a guest book, and `porch` signs it.

use std::error::Error;

use contracts::{Book, BookClient, BookServer, Line, Refused};
use qmesh::{Authority, diagnostics::TraceFilter, prelude::*};

#[derive(Default)]
struct Lines(Vec<Line>);

impl Book for Lines {
    async fn sign(&mut self, cx: &Context, text: String) -> Result<u64, Refused> {
        if text.is_empty() {
            return Err(Refused::Empty);
        }
        self.0.push(Line { by: cx.caller().name().to_owned(), text });
        Ok(self.0.len() as u64)
    }

    async fn lines(&self) -> Receiver<Line> {
        Receiver::of(self.0.clone())
    }

    async fn bookmark(&self, cx: &Context) -> qmesh::Remote<BookClient> {
        cx.remote()
    }

    async fn clear(&mut self) {
        self.0.clear();
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let identity = Identity::issued_by(&Authority::ephemeral("guests")?);
    let desk = Node::builder("desk").identity(identity.clone());
    let desk = desk.serve(BookServer::new(Lines::default)).start().await?;
    let mut porch = Node::builder("porch").identity(identity);
    for address in desk.addresses() {
        porch = porch.seed(address);
    }
    let porch = porch.start().await?;

    let book: BookClient = porch.client();
    assert_eq!(book.sign("hello").await?, 1);
    assert_eq!(book.sign("").await, Err(CallError::Service(Refused::Empty)));
    let lines = book.bookmark().await?.client(&porch).lines().await?.collect().await?;
    assert_eq!(lines, [Line { by: "porch".to_owned(), text: "hello".to_owned() }]);
    // Both nodes record the call in the same trace.
    let calls = porch.traces(&TraceFilter::default());
    assert!(
        calls.iter().any(|call| !desk.trace(&call.trace).is_empty()),
        "only the caller recorded {calls:?}"
    );
    println!("{} signed the book of {}", lines[0].by, desk.name());

    porch.shutdown().await;
    desk.shutdown().await;
    Ok(())
}

//! A contract from a `.proto` file: `build.rs` turns `proto/library/v1/catalog.proto` into a trait, a server and
//! a client.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::time::SystemTime;

use anyhow::Result;
use qmesh::{Code, Codec, Status, prelude::*};

qmesh::include_protos!("library");

use library::v1::{
    Book, Catalog, CatalogClient, CatalogServer, GetBookRequest, ListBooksRequest, Receipt, book::Genre,
};

#[derive(Default)]
struct Shelf(Vec<Book>);

// Methods without side effects take `&self`; all other methods take `&mut self`.
impl Catalog for Shelf {
    async fn get_book(&self, _cx: &Context, request: GetBookRequest) -> Result<Book, Status> {
        let book = self.0.iter().find(|book| book.title == request.title);
        book.cloned().ok_or_else(|| Status::new(Code::NotFound, format!("no book `{}`", request.title)))
    }

    async fn add_books(&mut self, _cx: &Context, mut books: Receiver<Book>) -> Result<Receipt, Status> {
        let mut receipt = Receipt::default();
        while let Some(book) =
            books.recv().await.map_err(|error| Status::new(Code::Aborted, error.to_string()))?
        {
            self.0.push(Book { added: Some(SystemTime::now().into()), ..book });
            receipt.books += 1;
        }
        Ok(receipt)
    }

    async fn list_books(&self, _cx: &Context, request: ListBooksRequest) -> Result<Receiver<Book>, Status> {
        let books: Vec<_> = self.0.iter().filter(|book| book.genre == request.genre).cloned().collect();
        Ok(Receiver::of(books))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;
    let server = CatalogServer::new(Shelf::default);
    let library = Node::builder("library").identity(identity.clone()).serve(server).start().await?;
    let reader = Node::builder("reader").identity(identity).start().await?;

    // The client sends Protobuf.
    let catalog = reader.client::<CatalogClient>();
    let book = |title: &str, genre: Genre| Book { title: title.into(), genre: genre.into(), added: None };
    let delivery = Receiver::of([book("Emma", Genre::Novel), book("Ariel", Genre::Poetry)]);
    assert_eq!(catalog.add_books(delivery).await?.books, 2);

    let mut poetry = catalog.list_books(ListBooksRequest { genre: Genre::Poetry.into() }).await?;
    assert_eq!(poetry.recv().await?.map(|book| book.title).as_deref(), Some("Ariel"));
    assert_eq!(poetry.recv().await?, None);

    let missing = catalog.get_book(GetBookRequest { title: "Ulysses".into() }).await;
    assert_eq!(missing, Err(CallError::Service(Status::new(Code::NotFound, "no book `Ulysses`"))));

    // The service also accepts the other codecs.
    let emma = catalog.with_codec(Codec::Json).get_book(GetBookRequest { title: "Emma".into() }).await?;
    println!("{emma:?}");
    assert_eq!((emma.genre(), emma.added.is_some()), (Genre::Novel, true));

    reader.shutdown().await;
    library.shutdown().await;
    Ok(())
}

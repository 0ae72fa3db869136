//! The error for a durable state without `Describe` names the missing derive.

use qmesh::{durable::Store, prelude::*};

#[qmesh::service(name = "shop.Cart")]
trait Cart {
    async fn add(&mut self);
}

#[derive(Serialize, Deserialize)]
struct Articles;

impl Cart for Articles {
    async fn add(&mut self) {}
}

fn serve(store: impl Store) {
    CartServer::per_key(|_| Articles).durable(store);
}

fn main() {}

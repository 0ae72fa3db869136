//! `#[async_trait]` and `#[instrument]` work, or the error names the fix.

#[qmesh::service(name = "shop.Cart")]
trait Cart {
    async fn add(&mut self);
}

struct Boxed;

#[async_trait::async_trait]
impl Cart for Boxed {
    async fn add(&mut self) {}
}

#[async_trait::async_trait]
#[qmesh::service(name = "shop.Above")]
trait Above {
    async fn add(&mut self);
}

#[qmesh::service(name = "shop.Below")]
#[async_trait::async_trait]
trait Below {
    async fn add(&mut self);
}

#[async_trait::async_trait]
impl Below for Boxed {
    async fn add(&mut self) {}
}

#[qmesh::service(name = "shop.Traced")]
trait Traced {
    #[tracing::instrument]
    async fn add(&mut self);
}

fn main() {}

//! `#[blocking]` is given once, without arguments, on an `async fn`.

#[qmesh::service(name = "chat.Chat")]
trait Chat {
    #[blocking]
    #[blocking]
    async fn twice(&self);
    #[blocking(threads = 4)]
    async fn with_arguments(&self);
    #[blocking]
    fn plain(&self);
}

fn main() {}

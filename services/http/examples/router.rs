//! Serves an axum `Router` without a port, and calls it from another node.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use axum::{Router, extract::Path, http::HeaderMap, routing::get};
use qmesh::prelude::*;
use qmesh_http::{Body, Client, http::Request};

async fn order(Path(id): Path<u32>, headers: HeaderMap) -> String {
    let caller = headers["qmesh-caller"].to_str().unwrap_or_default();
    format!("order {id} for {caller}")
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Nodes with the same data directory trust and discover each other.
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;

    let router = Router::new().route("/orders/{id}", get(order));
    let server = qmesh_http::server("orders", router)?;
    let host = Node::builder("orders-1").identity(identity.clone()).serve(server).start().await?;

    let app = Node::builder("app").identity(identity).start().await?;
    let orders = Client::new(&app, "orders");
    let response = orders.send(Request::get("/orders/7").body(Body::empty())?).await?;
    assert_eq!(response.status(), 200);
    let text = response.into_body().bytes(1 << 20).await?;
    assert_eq!(text, "order 7 for node/app");
    println!("{}", String::from_utf8_lossy(&text));

    app.shutdown().await;
    host.shutdown().await;
    Ok(())
}

//! The example's gateway. It also serves the page and the client's modules, so they share one origin.

use std::net::SocketAddr;

use qmesh::Node;
use qmesh_gateway::{Gateway, Port};
use qmesh_services::outside::Callers;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The files of the `@qmesh/client` package. The page's import map refers to the first one.
macro_rules! client_modules {
    ($($name:literal),*) => {
        [$((concat!("/client/", $name, ".js"), include_str!(concat!("../../services/js/src/", $name, ".js")))),*]
    };
}

pub(crate) async fn listen(node: &Node, address: SocketAddr) -> anyhow::Result<Port> {
    let mut gateway = Gateway::new(Callers::new())
        .trust_loopback()
        .file("/", "text/html; charset=utf-8", include_str!("page/index.html"))
        .file("/style.css", "text/css; charset=utf-8", include_str!("page/style.css"))
        .file("/list.js", SCRIPT, include_str!("page/list.js"));
    let modules =
        client_modules!["index", "call", "cbor", "client", "connection", "error", "protocol", "session"];
    for (path, module) in modules {
        gateway = gateway.file(path, SCRIPT, module);
    }
    Ok(gateway.listen(node, address).await?)
}

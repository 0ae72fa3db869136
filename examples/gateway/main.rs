//! A gateway exposes a service to programs in any language: gRPC, HTTP with JSON, GraphQL and browsers.
//!
//! - Without arguments, the example makes one HTTP call and exits.
//! - With `--serve 127.0.0.1:8080`, it runs until Ctrl-C and accepts calls from any program on this host.
//! - With other flags, it runs as a mesh node and accepts the flags of `qmesh gateway`: try `--help`.

#![expect(clippy::print_stdout, reason = "examples print their results")]

mod basket;
pub mod contract;

use std::{net::SocketAddr, process::ExitCode};

use anyhow::Result;
use qmesh::prelude::*;
use qmesh_gateway::{Callers, Gateway};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{basket::Basket, contract::CartServer};

fn main() -> Result<ExitCode> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [] => run_standalone(None),
        [flag, address] if flag == "--serve" => run_standalone(Some(address.parse()?)),
        _ => Ok(qmesh_gateway::run(|node| node.serve(CartServer::new(Basket::default)))),
    }
}

#[tokio::main]
async fn run_standalone(serve: Option<SocketAddr>) -> Result<ExitCode> {
    let directory = tempfile::tempdir()?;
    let node = Node::builder("shop").identity(Identity::dev(directory.path())?);
    let node = node.serve(CartServer::new(Basket::default)).start().await?;

    let address = serve.unwrap_or_else(|| ([127, 0, 0, 1], 0).into());
    let port = Gateway::new(Callers::new()).trust_loopback().listen(&node, address).await?;
    println!("http://{}", port.address());

    if serve.is_some() {
        tokio::signal::ctrl_c().await?;
    } else {
        let item = r#"{"item":{"id":"18446744073709551615","name":"pear","cents":"120"}}"#;
        let response = post(port.address(), "/shop.Cart/AddItem", item).await?;
        println!("{response}");
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("\r\n\r\n1"));
    }
    node.shutdown().await;
    Ok(ExitCode::SUCCESS)
}

/// Sends a POST request with a JSON body, like `curl --json`.
async fn post(address: SocketAddr, path: &str, json: &str) -> Result<String> {
    let head = format!("host: {address}\r\nconnection: close\r\ncontent-type: application/json");
    let request = format!("POST {path} HTTP/1.1\r\n{head}\r\ncontent-length: {}\r\n\r\n{json}", json.len());
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

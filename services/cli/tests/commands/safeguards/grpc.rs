//! A gRPC server on a loopback port, and its import.

use std::{future::poll_fn, path::Path};

use bytes::Bytes;
use h2::{RecvStream, server::SendResponse};
use http::{HeaderMap, Request, Response};
use qmesh::{NodeRef, server::Served};
use qmesh_gateway::import::Import;
use tokio::net::{TcpListener, TcpStream};

use super::{backend::Backend, caller::SERVICE};

const PROTO: &str = r#"
syntax = "proto3";
package tests;
message Nothing {}
service Subject {
  rpc Work(Nothing) returns (Nothing);
  rpc Hang(Nothing) returns (Nothing);
  rpc Nest(Nothing) returns (Nothing);
  rpc Ping(Nothing) returns (Nothing);
  rpc Feed(Nothing) returns (stream Nothing);
}"#;
const EMPTY_MESSAGE: &[u8] = &[0; 5];
/// A health check's response with the status `SERVING`.
const SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

/// The server's tasks belong to `outside`, so that they outlast `node`.
pub(super) async fn import(node: &NodeRef, outside: NodeRef, folder: &Path, backend: Backend) -> Served {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = format!("grpc://{}/{SERVICE}", listener.local_addr().unwrap());
    outside.clone().spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            outside.spawn(serve(socket, outside.clone(), backend.clone()));
        }
    });
    let proto = folder.join("subject.proto");
    std::fs::write(&proto, PROTO).unwrap();
    let import = Import::of(target.parse().unwrap()).proto(proto).proto_path(folder);
    node.serve(import.server(SERVICE).await.unwrap()).await.unwrap()
}

async fn serve(socket: TcpStream, outside: NodeRef, backend: Backend) -> Result<(), h2::Error> {
    socket.set_nodelay(true).unwrap();
    let mut connection = h2::server::handshake(socket).await?;
    while let Some((request, response)) = connection.accept().await.transpose()? {
        outside.spawn(respond(request, response, backend.clone()));
    }
    Ok(())
}

async fn respond(
    request: Request<RecvStream>,
    mut response: SendResponse<Bytes>,
    backend: Backend,
) -> Result<(), h2::Error> {
    let method = request.uri().path().rsplit('/').next().unwrap().to_lowercase();
    let head = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    let mut body = response.send_response(head, false)?;
    let reset = poll_fn(|cx| body.poll_reset(cx));
    let message = match &*method {
        "check" => SERVING,
        "feed" => return reset.await.map(drop),
        _ => tokio::select! {
            () = backend.run(&method) => EMPTY_MESSAGE,
            reason = reset => return reason.map(drop),
        },
    };
    body.send_data(Bytes::from_static(message), false)?;
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    body.send_trailers(trailers)
}

//! gRPC with tonic, Protobuf and mutual TLS. The code that tonic usually generates is written out, so that
//! the build needs no protoc.

mod protobuf;

use std::{
    convert::Infallible,
    future::{Ready, ready},
    net::Ipv4Addr,
    task::{Context, Poll},
};

use anyhow::Result;
use bytes::Bytes;
use futures_util::{
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::uri::PathAndQuery;
use qmesh_bench_harness::{
    certificates::{Certificates, HOST_NAME, Side},
    host::Host,
    load::{Counter, Flow, ItemsRequest},
    system::{Client, System, Target, Threads},
};
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    client, server,
    transport::{
        Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig,
        server::TcpIncoming,
    },
};
use tower_service::Service;

use self::protobuf::Protobuf;
use crate::order::Order;

const PLACE: &str = "/bench.Shop/Place";
const RECORD: &str = "/bench.Shop/Record";
const FOLLOW: &str = "/bench.Shop/Follow";
/// The limit on concurrent streams. It exceeds the number of callers in any scenario.
const STREAMS_MAX: u32 = 4096;

/// tonic on tokio's multi-threaded or single-threaded runtime.
pub(crate) struct Tonic<const WORKERS: bool>;

/// A client, and the id of its last order.
#[derive(Clone)]
pub(crate) struct Caller {
    grpc: client::Grpc<Channel>,
    id: u64,
}

/// The server. It holds a reference, because tonic clones it for each call.
#[derive(Clone, Copy)]
struct Shop(&'static Host);

/// Returns the order.
struct Place;

/// Counts the orders of a client-streaming call, and returns the last one.
struct Record(&'static Host);

/// Streams orders. The id of the request is the duration in milliseconds.
struct Follow;

// === impl Tonic ===

impl<const WORKERS: bool> System for Tonic<WORKERS> {
    const NAME: &'static str = if WORKERS { "tonic-prost-workers" } else { "tonic-prost" };
    const THREADS: Threads = if WORKERS { Threads::PerCore } else { Threads::One };
    const SCENARIOS: &'static [&'static str] = crate::SCENARIOS;
    type Client = Caller;

    async fn serve(host: Host) -> Result<()> {
        let incoming = TcpIncoming::bind((Ipv4Addr::LOCALHOST, 0).into())?.with_nodelay(Some(true));
        let (identity, authority) = credentials(&host.certificates, Side::Server)?;
        let server = Server::builder()
            .tls_config(ServerTlsConfig::new().identity(identity).client_ca_root(authority))?
            .max_concurrent_streams(STREAMS_MAX);
        host.ready(incoming.local_addr()?.port())?;
        Ok(server.serve_with_incoming(Shop(Box::leak(Box::new(host))), incoming).await?)
    }

    async fn connect(target: Target) -> Result<Caller> {
        let (identity, authority) = credentials(&target.certificates, Side::Client)?;
        let tls = ClientTlsConfig::new().identity(identity).ca_certificate(authority).domain_name(HOST_NAME);
        let endpoint = Endpoint::from_shared(format!("https://{}", target.address()))?.tls_config(tls)?;
        Ok(Caller { grpc: client::Grpc::new(endpoint.connect().await?), id: 0 })
    }
}

/// Returns the identity of one side, and the CA certificate.
fn credentials(certificates: &Certificates, side: Side) -> Result<(Identity, Certificate)> {
    let own = certificates.identity(side)?;
    Ok((Identity::from_pem(own.certificate, own.key), Certificate::from_pem(certificates.authority()?)))
}

// === impl Caller ===

impl Client for Caller {
    async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
        self.id += 1;
        self.grpc.ready().await?;
        let request = Request::new(Order::new(self.id));
        let response = self.grpc.unary(request, PathAndQuery::from_static(PLACE), Protobuf).await?;
        response.get_ref().check(self.id)?;
        Ok(payload)
    }

    /// Sends the flow as one client-streaming call, since gRPC has no one-way messages.
    async fn send_all(&mut self, _: usize, flow: Flow) -> Result<()> {
        self.grpc.ready().await?;
        let orders = Request::new(stream::iter(Order::for_each_of(flow)));
        self.grpc.client_streaming(orders, PathAndQuery::from_static(RECORD), Protobuf).await?;
        Ok(())
    }

    async fn receive_all(&mut self, request: ItemsRequest, counter: &mut Counter) -> Result<()> {
        self.grpc.ready().await?;
        let (request, path) =
            (Request::new(Order::new(request.length_ms.into())), PathAndQuery::from_static(FOLLOW));
        let mut orders = self.grpc.server_streaming(request, path, Protobuf).await?.into_inner();
        while let Some(order) = orders.message().await? {
            counter.count(&order.id.to_le_bytes());
        }
        Ok(())
    }
}

// === impl Shop ===

impl Service<http::Request<Body>> for Shop {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (mut grpc, host) = (server::Grpc::new(Protobuf), self.0);
        match request.uri().path() {
            PLACE => Box::pin(async move { Ok(grpc.unary(Place, request).await) }),
            RECORD => Box::pin(async move { Ok(grpc.client_streaming(Record(host), request).await) }),
            FOLLOW => Box::pin(async move { Ok(grpc.server_streaming(Follow, request).await) }),
            path => Box::pin(ready(Ok(Status::unimplemented(path).into_http()))),
        }
    }
}

// === impl Place ===

impl server::UnaryService<Order> for Place {
    type Response = Order;
    type Future = Ready<Result<Response<Order>, Status>>;

    fn call(&mut self, request: Request<Order>) -> Self::Future {
        ready(Ok(Response::new(request.into_inner())))
    }
}

// === impl Record ===

impl server::ClientStreamingService<Order> for Record {
    type Response = Order;
    type Future = BoxFuture<'static, Result<Response<Order>, Status>>;

    fn call(&mut self, request: Request<Streaming<Order>>) -> Self::Future {
        let mut counter = self.0.counter();
        Box::pin(async move {
            let (mut orders, mut last) = (request.into_inner(), Order::default());
            while let Some(order) = orders.message().await? {
                counter.count(&order.id.to_le_bytes());
                last = order;
            }
            Ok(Response::new(last))
        })
    }
}

// === impl Follow ===

impl server::ServerStreamingService<Order> for Follow {
    type Response = Order;
    type ResponseStream = BoxStream<'static, Result<Order, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Order>) -> Self::Future {
        let flow = || ItemsRequest { item_bytes: 8, length_ms: request.get_ref().id.try_into()? }.flow();
        ready(match flow() {
            Ok(flow) => Ok(Response::new(Box::pin(stream::iter(Order::for_each_of(flow).map(Ok))))),
            Err(error) => Err(Status::invalid_argument(error.to_string())),
        })
    }
}

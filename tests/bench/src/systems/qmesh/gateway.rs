//! A gateway on the serving node, called over gRPC or GraphQL.
//!
//! The clients use the same kind of HTTP/2 channel as `tonic-mtls`, with a client certificate from the mesh's
//! CA.

use std::{future::pending, net::Ipv4Addr, str::from_utf8};

use anyhow::{Context as _, Result, ensure};
use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use http::{header::CONTENT_TYPE, uri::PathAndQuery};
use http_body_util::{BodyExt as _, Full};
use prost::encoding::{WireType, encode_key, encode_varint};
use qmesh::{Authority, Rules, description::Description, identity::Role, outside::PortCertificate};
use qmesh_bench_harness::{
    certificates::Side,
    host::Host,
    system::{Client, System, Target, Threads},
};
use qmesh_gateway::{Callers, Gateway};
use qmesh_schema::{Contract, Lock};
use serde_json::Value;
use tonic::{
    body::Body,
    client,
    transport::{Channel, Identity},
};
use tower_service::Service as _;

use super::{
    mirror::{self, MirrorContract},
    node,
    peer::{self, PeerContract},
    placement::OneThread,
};
use crate::systems::tonic_mtls::{self, Raw};

/// The GraphQL query field for the `echo` method of `bench.Peer`.
const ECHO_FIELD: &str = "benchPeer_echo";

/// gRPC to the service that the other qmesh systems call. Its contract is a Rust trait, so the gateway
/// transcodes each message.
pub(crate) struct GrpcGateway;

/// gRPC to a service whose contract is a `.proto` file.
pub(crate) struct ProtoGateway;

/// GraphQL through the gateway: one query with one field for each call.
pub(crate) struct GraphQlGateway;

/// One gRPC channel.
#[derive(Clone)]
pub(crate) struct GrpcCaller {
    grpc: client::Grpc<Channel>,
    path: PathAndQuery,
    /// The number of the request's only field.
    field: u32,
}

/// One HTTP/2 connection.
#[derive(Clone)]
pub(crate) struct GraphQlCaller {
    channel: Channel,
}

async fn serve(host: Host) -> Result<()> {
    let builder =
        node::member::<OneThread>("server", host.scenario).identity(node::identity(&host.certificates)?);
    let node = mirror::serve(peer::serve(builder, &host)).start().await?;
    let own = host.certificates.identity(Side::Server)?;
    let certificate = PortCertificate::from_pem(from_utf8(&own.certificate)?, from_utf8(&own.key)?)?;
    let mut limits = qmesh_gateway::Limits::default();
    limits.requests_per_connection = tonic_mtls::STREAMS_MAX;
    let rules = Rules::new().allow(["client/bench"], ["bench.Peer/*", "bench.v1.Mirror/*"])?;
    let gateway = Gateway::new(Callers::new()).authorize_by(rules).tls(certificate).limits(limits);
    let port = gateway.listen(&node, (Ipv4Addr::LOCALHOST, 0).into()).await?;
    host.ready(port.address().port())?;
    pending().await
}

async fn channel(target: &Target) -> Result<Channel> {
    let folder =
        node::identity(&target.certificates)?.authority_dir().context("the identity has no CA directory")?;
    let issued = Authority::open(&folder)?.issue("bench", Role::Client)?;
    tonic_mtls::channel(target, Identity::from_pem(issued.certificate_pem(), issued.key().to_pem())).await
}

// === impl GrpcGateway ===

impl System for GrpcGateway {
    const NAME: &'static str = "qmesh-gateway";
    const THREADS: Threads = Threads::One;
    const SCENARIOS: &'static [&'static str] = &["latency", "calls64", "calls256", "calls16k"];
    type Client = GrpcCaller;

    async fn serve(host: Host) -> Result<()> {
        serve(host).await
    }

    async fn connect(target: Target) -> Result<GrpcCaller> {
        GrpcCaller::connect(Description::of::<PeerContract>(), target).await
    }
}

// === impl ProtoGateway ===

impl System for ProtoGateway {
    const NAME: &'static str = "qmesh-gateway-proto";
    const THREADS: Threads = GrpcGateway::THREADS;
    const SCENARIOS: &'static [&'static str] = GrpcGateway::SCENARIOS;
    type Client = GrpcCaller;

    async fn serve(host: Host) -> Result<()> {
        serve(host).await
    }

    async fn connect(target: Target) -> Result<GrpcCaller> {
        GrpcCaller::connect(Description::of::<MirrorContract>(), target).await
    }
}

// === impl GrpcCaller ===

impl GrpcCaller {
    /// Connects a caller for the `Echo` method of this service.
    async fn connect(description: Description, target: Target) -> Result<Self> {
        let contract = Contract::new(description, &Lock::default())?;
        let echo =
            contract.protobuf().methods().find(|method| method.name() == "Echo").context("no method Echo")?;
        let field = echo.input().get_field_by_name("payload").context("no field payload")?.number();
        let path: PathAndQuery = format!("/{}/Echo", contract.name()).parse()?;
        Ok(Self { grpc: client::Grpc::new(channel(&target).await?), path, field })
    }
}

impl Client for GrpcCaller {
    async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
        let mut message = BytesMut::with_capacity(payload.len() + 16);
        encode_key(self.field, WireType::LengthDelimited, &mut message);
        encode_varint(payload.len() as u64, &mut message);
        message.extend_from_slice(&payload);
        self.grpc.ready().await?;
        let request = tonic::Request::new(message.freeze());
        let response = self.grpc.unary(request, self.path.clone(), Raw).await?.into_inner();
        // The response has one field too, so it must end with the payload.
        ensure!(response.ends_with(&payload), "the response does not echo the payload");
        Ok(payload)
    }
}

// === impl GraphQlGateway ===

impl System for GraphQlGateway {
    const NAME: &'static str = "qmesh-graphql";
    const THREADS: Threads = Threads::One;
    const SCENARIOS: &'static [&'static str] = &["calls64"];
    type Client = GraphQlCaller;

    async fn serve(host: Host) -> Result<()> {
        serve(host).await
    }

    async fn connect(target: Target) -> Result<GraphQlCaller> {
        Ok(GraphQlCaller { channel: channel(&target).await? })
    }
}

impl Client for GraphQlCaller {
    async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
        let text = BASE64.encode(&payload);
        let query = format!("query($payload: Bytes!) {{ {ECHO_FIELD}(payload: $payload) }}");
        let json = format!(r#"{{"query":"{query}","variables":{{"payload":"{text}"}}}}"#);
        let request = http::Request::post("/graphql").header(CONTENT_TYPE, "application/json");
        let request = request.body(Body::new(Full::new(Bytes::from(json))))?;
        std::future::poll_fn(|cx| self.channel.poll_ready(cx)).await?;
        let body = self.channel.call(request).await?.into_body().collect().await?.to_bytes();
        let response: Value = serde_json::from_slice(&body)?;
        ensure!(
            response["data"][ECHO_FIELD] == text.as_str(),
            "the response does not echo the payload: {response}"
        );
        Ok(payload)
    }
}

//! The services of the files in `protos/`. Each method returns its request.

use std::sync::Arc;

use bytes::Bytes;
use heck::ToSnakeCase as _;
use parking_lot::Mutex;
use prost_reflect::{MethodDescriptor, ServiceDescriptor};
use qmesh::{
    Codec, Context, NodeBuilder, Receiver,
    description::{Description, MethodDescription, ProtobufOrigin},
    raw::{RawAnswer, RawBody, RawCall, RawError, RawServer, RawService},
};
use qmesh_schema::HttpRules;

/// A service that records its requests, and names the called method in the response header `rpc`.
#[derive(Clone)]
pub(crate) struct Echo {
    pub(crate) descriptor: ServiceDescriptor,
    pub(crate) description: Description,
    pub(crate) requests: Arc<Mutex<Vec<Bytes>>>,
}

impl Echo {
    pub(crate) fn new(file: &str, service: &str) -> Self {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/gateway/protos");
        let mut compiler = protox::Compiler::new([folder]).unwrap();
        let pool = compiler.open_file(file).unwrap().descriptor_pool();
        let descriptor = pool.get_service_by_name(service).unwrap();
        let description = Description {
            service: service.to_owned(),
            methods: descriptor.methods().map(|method| describe(&method)).collect(),
            protobuf: Some(ProtobufOrigin { service: service.to_owned(), files: pool.encode_to_vec() }),
            ..Description::default()
        };
        Self { descriptor, description, requests: Arc::default() }
    }

    pub(crate) fn serve(&self, node: NodeBuilder) -> NodeBuilder {
        let echo = self.clone();
        node.serve(
            RawServer::new(self.description.clone(), &[Codec::Protobuf], move || echo.clone()).unwrap(),
        )
    }
}

/// Describes a method as an import does.
fn describe(method: &MethodDescriptor) -> MethodDescription {
    let (name, has_upload, download) =
        (method.name().to_snake_case(), method.is_client_streaming(), method.is_server_streaming());
    let parameter = if has_upload { "requests: Receiver<Request>" } else { "request: Request" };
    let response = if download { "Receiver<Request>" } else { "Request" };
    MethodDescription {
        signature: format!("{name}({parameter}) -> {response}"),
        name,
        upload: has_upload.then(Default::default),
        download,
        exclusive: !HttpRules::of(method).has_get(),
        ..MethodDescription::default()
    }
}

impl RawService for Echo {
    async fn call(&self, cx: &Context, call: RawCall) -> Result<RawAnswer, RawError> {
        let method = self.descriptor.methods().nth(call.method).unwrap();
        cx.add_header("rpc", method.name()).unwrap();
        self.requests.lock().push(call.arguments.clone());
        Ok(match call.upload {
            Some(items) => RawBody::Items(items),
            None if method.is_server_streaming() && call.arguments.ends_with(b"endless") => {
                RawBody::Items(Receiver::from_stream(futures_util::stream::pending()))
            }
            None if method.is_server_streaming() => RawBody::Items(Receiver::of(vec![call.arguments; 2])),
            None => RawBody::Value(call.arguments),
        }
        .into())
    }
}

//! `grpc.health.v1.Health`: reports whether the gateway is serving, and whether a service has an endpoint.

use std::sync::Arc;

use connectrpc::{
    CodecFormat, ConnectError, EncodedResponse, EncodedStream, Limits, Payload, Response,
    envelope::HEADER_SIZE,
};
use connectrpc_health::wire::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use futures_util::stream;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto,
    FileDescriptorProto, MethodDescriptorProto, ServiceDescriptorProto,
    field_descriptor_proto::{Label, Type},
};
use qmesh::{Caller, Code};

use super::routes::resolve_service;
use crate::dispatch::{catalog::Services, shared::Shared, status::Status};

/// The full names of the methods.
pub(super) const METHODS: [&str; 2] = ["grpc.health.v1.Health.Check", "grpc.health.v1.Health.Watch"];

/// Maximum size of a health request. Larger ones get `RESOURCE_EXHAUSTED`. `Check` is unauthenticated, so it
/// must not fill the memory shared by all bodies.
const REQUEST_BYTES_MAX: usize = 1024;

pub(super) fn limits() -> Limits {
    Limits::default()
        .with_max_message_size(REQUEST_BYTES_MAX)
        .with_max_request_body_size(REQUEST_BYTES_MAX + HEADER_SIZE)
}

/// Handles `Check`. An unauthenticated caller may only query the gateway itself.
pub(super) fn check(
    shared: &Shared,
    caller: Option<&Caller>,
    request: Payload,
) -> Result<EncodedResponse, ConnectError> {
    let format = request.format();
    let HealthCheckRequest { service, .. } = request.take_message()?;
    match health(shared, caller, &service) {
        ServingStatus::SERVICE_UNKNOWN if caller.is_none() => {
            let text = "a certificate of the mesh or a token is needed to ask about a service";
            Err(Status::refusal(Code::Unauthenticated, text).into())
        }
        ServingStatus::SERVICE_UNKNOWN => {
            Err(Status::refusal(Code::NotFound, format!("unknown service {service}")).into())
        }
        status => encode_status(status, format),
    }
}

/// Handles `Watch`: sends the current status, then each change. The stream ends when the gateway drains.
pub(super) fn watch(
    shared: Arc<Shared>,
    caller: Caller,
    request: Payload,
) -> Result<EncodedStream, ConnectError> {
    let format = request.format();
    let HealthCheckRequest { service, .. } = request.take_message()?;
    let (catalog, directory) = (shared.catalog.watch(), shared.node.directory().watch());
    let drains = shared.node.watch_drains(&service);
    let watch = Watch { shared, caller, service, catalog, directory, drains, last_sent: None };
    Ok(Box::pin(stream::unfold(watch, move |mut watch| async move {
        let status = watch.next().await?;
        Some((encode_status(status, format).map(|response| response.body), watch))
    })))
}

struct Watch {
    shared: Arc<Shared>,
    caller: Caller,
    service: String,
    catalog: tokio::sync::watch::Receiver<Arc<Services>>,
    directory: qmesh::directory::Watch,
    /// Also wakes when the rules change, or a lockout ends.
    drains: qmesh::outside::DrainWatch,
    last_sent: Option<ServingStatus>,
}

impl Watch {
    async fn next(&mut self) -> Option<ServingStatus> {
        loop {
            // Read the drain flag before the status, so that the final status is sent before the stream ends.
            let is_draining = self.shared.drain_started.is_cancelled();
            let status = health(&self.shared, Some(&self.caller), &self.service);
            if self.last_sent.replace(status) != Some(status) {
                return Some(status);
            }
            if is_draining {
                return None;
            }
            tokio::select! {
                () = self.shared.draining() => {}
                changed = self.catalog.changed() => changed.ok()?,
                _ = self.directory.next() => {}
                () = self.drains.changed() => {}
            }
        }
    }
}

/// The status of a service, or of the gateway if the name is empty. A service is unknown if the caller may
/// call none of its methods. An ambiguous name is not serving, because its calls are rejected.
fn health(shared: &Shared, caller: Option<&Caller>, name: &str) -> ServingStatus {
    let serving = |is_served: bool| {
        if is_served && shared.is_ready() { ServingStatus::SERVING } else { ServingStatus::NOT_SERVING }
    };
    if name.is_empty() {
        return serving(true);
    }
    let services = shared.catalog.snapshot();
    match caller.map_or(Ok(None), |caller| resolve_service(shared, &services, caller, name)) {
        Ok(Some(service)) => serving(shared.catalog.is_offered(service)),
        Ok(None) => ServingStatus::SERVICE_UNKNOWN,
        Err(_several) => ServingStatus::NOT_SERVING,
    }
}

fn encode_status(status: ServingStatus, format: CodecFormat) -> Result<EncodedResponse, ConnectError> {
    let message = HealthCheckResponse { status: status.into(), ..Default::default() };
    Response::new(message).encode::<HealthCheckResponse>(format)
}

/// The service's file descriptor, for reflection. `connectrpc-health` provides only the messages.
pub(super) fn file() -> FileDescriptorProto {
    let text = |text: &str| Some(text.to_owned());
    let message = |name, field, kind: Type, type_name| DescriptorProto {
        name: text(name),
        field: vec![FieldDescriptorProto {
            name: text(field),
            json_name: text(field),
            number: Some(1),
            label: Some(Label::Optional.into()),
            r#type: Some(kind.into()),
            type_name,
            ..Default::default()
        }],
        ..Default::default()
    };
    let statuses = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"].into_iter().zip(0..);
    let value = statuses.map(|(name, number)| EnumValueDescriptorProto {
        name: text(name),
        number: Some(number),
        options: None,
    });
    let status = text(".grpc.health.v1.HealthCheckResponse.ServingStatus");
    let response = DescriptorProto {
        enum_type: vec![EnumDescriptorProto {
            name: text("ServingStatus"),
            value: value.collect(),
            ..Default::default()
        }],
        ..message("HealthCheckResponse", "status", Type::Enum, status)
    };
    let method =
        [("Check", None), ("Watch", Some(true))].map(|(name, server_streaming)| MethodDescriptorProto {
            name: text(name),
            input_type: text(".grpc.health.v1.HealthCheckRequest"),
            output_type: text(".grpc.health.v1.HealthCheckResponse"),
            server_streaming,
            ..Default::default()
        });
    FileDescriptorProto {
        name: text("grpc/health/v1/health.proto"),
        package: text("grpc.health.v1"),
        syntax: text("proto3"),
        message_type: vec![message("HealthCheckRequest", "service", Type::String, None), response],
        service: vec![ServiceDescriptorProto { name: text("Health"), method: method.into(), options: None }],
        ..Default::default()
    }
}

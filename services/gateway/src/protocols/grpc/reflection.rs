//! Server reflection, v1 and v1alpha, limited to the methods that the caller may call.

mod merge;
mod visible;

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use connectrpc::{
    CodecFormat, ConnectError, Dispatcher as _, EncodedBody, EncodedStream, RequestContext, Router,
    dispatcher::RequestStream,
};
use connectrpc_reflection::Reflector;
use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use prost_reflect::DescriptorPool;
use qmesh::{Caller, Code};

use super::{error, health};
use crate::dispatch::{catalog::Services, shared::Shared, status::Status};

/// One reflection stream. Each response uses the current catalog.
struct Reflection {
    shared: Arc<Shared>,
    caller: Caller,
    /// The request path, which selects the reflection version (v1 or v1alpha).
    path: String,
    format: CodecFormat,
    cached: Option<CachedReflector>,
}

/// A cached reflector, and the inputs it was built from.
struct CachedReflector {
    /// The catalog version.
    version: u64,
    /// The full names of the methods that the caller may call.
    callable: BTreeSet<String>,
    router: Router,
}

/// Responds to each request, until the client's stream ends or the gateway drains.
pub(super) fn answers(
    shared: Arc<Shared>,
    caller: Caller,
    path: &str,
    requests: RequestStream,
    format: CodecFormat,
) -> EncodedStream {
    let reflection = Reflection { shared, caller, path: path.to_owned(), format, cached: None };
    Box::pin(stream::unfold((reflection, requests), |(mut reflection, mut requests)| async move {
        let request = tokio::select! {
            request = requests.next() => request?,
            () = reflection.shared.draining() => {
                Err(Status::refusal(Code::Unavailable, "the gateway is stopping").into())
            }
        };
        let response = match request {
            Ok(request) => reflection.respond(request).await,
            Err(error) => Err(error),
        };
        Some((response, (reflection, requests)))
    }))
}

impl Reflection {
    async fn respond(&mut self, request: Bytes) -> Result<EncodedBody, ConnectError> {
        let services = self.shared.catalog.snapshot();
        let (version, callable) = (services.version(), self.callable(&services));
        let cached = match self.cached.take() {
            Some(cached) if cached.version == version && cached.callable == callable => cached,
            _ => {
                let router = connectrpc_reflection::install(Router::new(), reflector(&services, &callable)?);
                CachedReflector { version, callable, router }
            }
        };
        let (context, request) = (RequestContext::default(), Box::pin(stream::iter([Ok(request)])));
        let responses =
            self.cached.insert(cached).router.call_bidi_streaming(&self.path, context, request, self.format);
        responses
            .await?
            .body
            .next()
            .await
            .ok_or_else(|| ConnectError::internal("reflection returned no response"))?
    }

    /// The full names of the methods that the caller may call now.
    fn callable(&self, services: &Services) -> BTreeSet<String> {
        let mut callable = BTreeSet::from(health::METHODS.map(str::to_owned));
        for service in services.iter() {
            let (name, methods) =
                (service.contract.protobuf().full_name(), service.contract.methods().iter());
            let allowed = methods.filter(|method| self.shared.allows(&self.caller, service, method));
            callable.extend(allowed.map(|method| format!("{name}.{}", method.pascal_name)));
        }
        callable
    }
}

fn reflector(services: &Services, callable: &BTreeSet<String>) -> Result<Reflector, ConnectError> {
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_proto(health::file()).expect("the file of the health service is valid");
    for service in services.iter() {
        let described = service.contract.protobuf();
        if !described.methods().any(|method| callable.contains(method.full_name())) {
            continue;
        }
        if let Err(error) = merge::add(&mut pool, described.parent_pool())
            && !service.is_omission_logged.swap(true, Relaxed)
        {
            let service = service.contract.name();
            tracing::warn!(
                target: "qmesh::gateway", service, %error,
                "reflection leaves out a service whose types differ from another service's"
            );
        }
    }
    // Add the file that declares `ErrorInfo` last. It is only an excerpt, and a service may supply the
    // complete file under the same name.
    if pool.get_message_by_name("google.rpc.ErrorInfo").is_none()
        && let Err(error) = pool.add_file_descriptor_proto(error::file())
    {
        tracing::debug!(target: "qmesh::gateway", %error, "reflection leaves out the details of errors");
    }
    let rust_services = services.iter().filter(|service| service.contract.description().protobuf.is_none());
    let merged = rust_services.filter_map(|it| pool.get_service_by_name(it.contract.protobuf().full_name()));
    let rust_files = merged.map(|service| service.parent_file().name().to_owned()).collect();
    Reflector::from_descriptor_set_bytes(&visible::files(&pool, callable, &rust_files).encode_to_vec())
        .map_err(|error| ConnectError::internal(format!("the services cannot be described: {error}")))
}

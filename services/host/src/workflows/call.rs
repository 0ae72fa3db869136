//! A call of a worker's workflow, which the engine stores and makes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use qmesh::{
    NodeRef,
    durable::{StoredCall, StoredResponse},
};
use qmesh_schema::{Format, Part};
use qmesh_workflows::remote::RemoteCall;

use crate::{
    calls::{contracts_deadline, find_method, prepare_for_outbox, stored_converter},
    catalog::Catalog,
    frame::OutboxCall,
    pack::{NIL, Writer},
};

pub(super) struct FlowCall {
    node: NodeRef,
    catalog: Arc<Catalog>,
    format: Format,
    call: OutboxCall,
    identity: Vec<u8>,
}

impl FlowCall {
    pub(super) fn new(node: NodeRef, catalog: Arc<Catalog>, format: Format, call: OutboxCall) -> Self {
        let mut identity = Vec::new();
        let OutboxCall { service, method, options, arguments, .. } = &call;
        Writer(&mut identity).array(4).value(service).value(method).value(&options.key).encoded(arguments);
        Self { node, catalog, format, call, identity }
    }
}

impl RemoteCall for FlowCall {
    fn identity(&self) -> &[u8] {
        &self.identity
    }

    fn store(&self) -> BoxFuture<'_, Result<StoredCall, String>> {
        Box::pin(async move {
            let terms = (self.format, contracts_deadline());
            let prepared = prepare_for_outbox(&self.node, &self.catalog, terms, self.call.clone()).await;
            prepared
                .and_then(|(client, request)| client.store(request))
                .map_err(|why| why.detail().to_owned())
        })
    }

    fn convert<'a>(&'a self, response: &'a StoredResponse) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            let callee = self.catalog.get(&self.call.service).await.map_err(|why| why.detail().to_owned())?;
            let method =
                find_method(&callee.contract, &self.call.method).map_err(|why| why.detail().to_owned())?;
            let convert = |part| {
                stored_converter(&callee.contract, method).to_client(part, self.format, response.body.clone())
            };
            if response.error.is_some() {
                // The message remains if the contract does not describe the error.
                return Ok(convert(Part::Error).unwrap_or(NIL));
            }
            convert(Part::Answer).map_err(|why| why.to_string())
        })
    }
}

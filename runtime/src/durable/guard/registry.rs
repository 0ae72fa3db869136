//! Asks the mesh's registry, which `qmesh up` serves, for the store of a service.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};

use super::record::StoreId;
use crate::{
    client::{JsonCall, call_json},
    codec::Json,
    node::NodeInner,
    telemetry::Trace,
};

/// How long one start of a service waits for the registry.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The store that the registry has for a service.
pub(super) struct Registered {
    pub(super) id: StoreId,
    /// The node that had it.
    pub(super) node: String,
    /// Why the caller's store has not replaced it, if that was requested.
    pub(super) objection: Option<String>,
}

/// Registers a store, unless the service has another one that it may not replace.
pub(super) async fn register(
    node: &Arc<NodeInner>,
    registry: &str,
    service: &str,
    id: StoreId,
    replaces: bool,
) -> Result<Registered, String> {
    let arguments = json!({ "service": service, "id": id.to_string(), "replaces": replaces });
    let arguments = Json::of(&arguments).map_err(|why| why.to_string())?;
    let call =
        JsonCall { timeout: Some(REGISTRY_TIMEOUT), ..JsonCall::new(registry, "register", &arguments) };
    let reply =
        Box::pin(call_json(node, None, call, Trace::Undecided)).await.map_err(|why| why.to_string())?;
    parse(&reply).ok_or_else(|| "its response is malformed".to_owned())
}

fn parse(reply: &Json) -> Option<Registered> {
    let entry = reply.read::<Value>().ok()?;
    let id = u64::from_str_radix(entry["id"].as_str()?, 16).ok()?;
    let objection = entry["objection"].as_str().map(str::to_owned);
    Some(Registered { id: StoreId(id), node: entry["node"].as_str()?.to_owned(), objection })
}

//! Calls to the companions of durable services, in JSON.

use qmesh::{
    Codec, NodeRef,
    prelude::*,
    raw::{RawBody, RawClient, RawRequest},
    testing::Mesh,
};
use serde_json::Value;

pub(crate) struct Admin(pub(crate) RawClient);

impl Admin {
    /// Calls from the first node.
    pub(crate) fn of(mesh: &Mesh, companion: &str) -> Self {
        Self(NodeRef::from(&mesh.node(0)).raw_client(companion, Codec::Json))
    }

    /// Returns the value, the items of an `export`, or the text of the error.
    pub(crate) async fn call(&self, method: &str, arguments: Value) -> Result<Value, String> {
        self.send(method, arguments, None).await
    }

    pub(crate) async fn send(
        &self,
        method: &str,
        arguments: Value,
        items: Option<Vec<Value>>,
    ) -> Result<Value, String> {
        let request = RawRequest {
            method: method.into(),
            arguments: arguments.to_string().into(),
            upload: items.map(|items| Receiver::of(items.into_iter().map(|item| item.to_string().into()))),
            download: method == "export",
            ..RawRequest::default()
        };
        let parse = |json: &[u8]| serde_json::from_slice::<Value>(json).unwrap();
        match self.0.call(request).await.map_err(|error| format!("{error:?}"))?.body {
            RawBody::Value(value) => Ok(parse(&value)),
            RawBody::Items(items) => Ok(items.collect().await.unwrap().iter().map(|it| parse(it)).collect()),
        }
    }
}

//! The entry point of readers and writers.

use qmesh::NodeRef;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    census::Kind,
    error::Error,
    map::Map,
    presence::Presence,
    replica::{Replica, remote::Remote},
};

/// Opens maps, presence and documents on any node of a mesh in which a [`ReplicaService`](crate::ReplicaService)
/// runs. A name exists from its first use. The node keeps its replica for as long as anything uses it.
#[derive(Clone, Debug)]
pub struct Replicas(NodeRef);

impl Replicas {
    /// Creates the entry point for a node.
    pub fn new(node: impl Into<NodeRef>) -> Self {
        Self(node.into())
    }

    /// Opens a map, and returns when this node has its content.
    ///
    /// # Errors
    /// The name is not valid, this node may not read it, or its owner is unavailable.
    pub async fn map<T: Serialize + DeserializeOwned>(&self, name: &str) -> Result<Map<T>, Error> {
        Ok(Map::new(Replica::open(Remote::new(self.0.clone(), Kind::Map, name)?).await?))
    }

    /// Opens a presence, and returns when this node has its members.
    ///
    /// # Errors
    /// As [`map`](Self::map).
    pub async fn presence<T: Serialize + DeserializeOwned>(&self, name: &str) -> Result<Presence<T>, Error> {
        Ok(Presence::new(Replica::open(Remote::new(self.0.clone(), Kind::Presence, name)?).await?))
    }

    /// Opens a document, and returns when it has the stored content. Requires the feature `documents`.
    ///
    /// # Errors
    /// As [`map`](Self::map).
    #[cfg(feature = "documents")]
    pub async fn document(&self, name: &str) -> Result<crate::document::Document, Error> {
        let replica = Replica::open(Remote::new(self.0.clone(), Kind::Document, name)?).await?;
        let opened_at =
            replica.remote.check(None, crate::replica::OPERATION_TIMEOUT).await?.position.revision;
        crate::document::Document::open(crate::relay::Relay::new(replica, None, opened_at)).await
    }
}

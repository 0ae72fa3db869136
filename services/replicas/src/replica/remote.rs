//! The calls to the owner of one name.

use std::{sync::Arc, time::Duration};

use qmesh::{NodeRef, Receiver, ServiceClient};

use crate::{
    access::{Origin, Right},
    authorizer,
    census::Kind,
    error::Error,
    limits,
    protocol::{
        AWARENESS_PREFIX, Checked, DocumentOwnerClient, Item, MapOwnerClient, PRESENCE_PREFIX,
        PresenceOwnerClient,
    },
};

/// Adds the origin, if there is one, to a call to the owner of a [`Remote`]. It first awaits the authorizer, and
/// returns its error from the enclosing function.
macro_rules! with_origin {
    ($call:expr, $remote:expr, $origin:expr) => {
        match $origin {
            Some(origin) => {
                let grant = $crate::access::grant($remote.authorize(origin).await?);
                $call
                    .metadata($crate::access::ORIGIN, origin.to_string())
                    .metadata($crate::access::GRANT, grant)
            }
            None => $call,
        }
    };
}
pub(crate) use with_origin;

#[derive(Clone, Debug)]
pub(crate) struct Remote {
    pub(crate) node: NodeRef,
    pub(crate) kind: Kind,
    pub(crate) name: Arc<str>,
}

impl Remote {
    pub(crate) fn new(node: NodeRef, kind: Kind, name: &str) -> Result<Self, Error> {
        limits::check_name(name).map(|()| Self { node, kind, name: name.into() })
    }

    pub(crate) fn client<C: ServiceClient>(&self) -> C {
        let prefix = match self.kind {
            Kind::Map | Kind::Document => "",
            Kind::Presence => PRESENCE_PREFIX,
            Kind::Awareness => AWARENESS_PREFIX,
        };
        self.node.client::<C>().by_key(&format!("{prefix}{}", self.name))
    }

    pub(super) async fn subscribe(&self) -> Result<Receiver<Item>, Error> {
        Ok(match self.kind {
            Kind::Map => self.client::<MapOwnerClient>().subscribe().await,
            Kind::Document => self.client::<DocumentOwnerClient>().subscribe().await,
            Kind::Presence | Kind::Awareness => self.client::<PresenceOwnerClient>().subscribe().await,
        }?)
    }

    /// Returns the right that the application's authorizer gives the origin, if one applies.
    pub(crate) async fn authorize(&self, origin: &Origin) -> Result<Option<Right>, Error> {
        authorizer::ask(&self.node, origin, self.kind, &self.name).await
    }

    /// Checks that the owner is reachable, and that this node and the origin may read.
    pub(crate) async fn check(&self, origin: Option<&Origin>, timeout: Duration) -> Result<Checked, Error> {
        Ok(match self.kind {
            Kind::Map => {
                with_origin!(self.client::<MapOwnerClient>().check(), self, origin).timeout(timeout).await
            }
            Kind::Document => {
                with_origin!(self.client::<DocumentOwnerClient>().check(), self, origin)
                    .timeout(timeout)
                    .await
            }
            Kind::Presence | Kind::Awareness => {
                with_origin!(self.client::<PresenceOwnerClient>().check(), self, origin)
                    .timeout(timeout)
                    .await
            }
        }?)
    }
}

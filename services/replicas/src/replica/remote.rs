//! The calls to the owner of one name.

use std::{sync::Arc, time::Duration};

use qmesh::{NodeRef, Receiver, ServiceClient};

use crate::{
    access::{ORIGIN, Origin},
    census::Kind,
    error::Error,
    limits,
    protocol::{
        AWARENESS_PREFIX, Checked, DocumentOwnerClient, Item, MapOwnerClient, PRESENCE_PREFIX,
        PresenceOwnerClient, Request, Written,
    },
};

/// Adds the origin, if there is one, to a call.
macro_rules! with_origin {
    ($call:expr, $origin:expr) => {
        match ($call, $origin) {
            (call, Some(origin)) => call.metadata($crate::access::ORIGIN, origin.to_string()),
            (call, None) => call,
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

    /// Checks that the owner is reachable, and that this node and the origin may read.
    pub(crate) async fn check(&self, origin: Option<&Origin>, timeout: Duration) -> Result<Checked, Error> {
        Ok(match self.kind {
            Kind::Map => with_origin!(self.client::<MapOwnerClient>().check(), origin).timeout(timeout).await,
            Kind::Document => {
                with_origin!(self.client::<DocumentOwnerClient>().check(), origin).timeout(timeout).await
            }
            Kind::Presence | Kind::Awareness => {
                with_origin!(self.client::<PresenceOwnerClient>().check(), origin).timeout(timeout).await
            }
        }?)
    }
}

/// Changes a key of a map. An idempotency key belongs to the origin, so that it holds across nodes.
pub(crate) async fn write(
    owner: &MapOwnerClient,
    request: Request,
    origin: Option<&Origin>,
    idempotency_key: Option<&str>,
) -> Result<Written, Error> {
    let mut call = owner.write(request);
    if let Some(origin) = origin {
        call = call.metadata(ORIGIN, origin.to_string());
    }
    if let Some(key) = idempotency_key {
        call = call.idempotency_key(key);
        if let Some(origin) = origin {
            call = call.metadata("idempotency-scope", origin.caller());
        }
    }
    Ok(call.await?)
}

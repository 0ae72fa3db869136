//! The stored names of each kind, and `replica.Writes`, which tells which of them an instance has written.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use futures_util::future::BoxFuture;
use qmesh::{
    Context, Failure, Reason, Receiver, Server,
    durable::{Catalog, State},
    identity::Role,
};
use serde::{Deserialize, Serialize};

use super::index::Version;
use crate::{census::Kind, error::Error};

/// The writes of one instance. Its types have no description, so gateways do not offer it.
#[qmesh::service(name = "replica.Writes")]
pub(crate) trait Writes {
    /// Streams what has happened since the previous call.
    async fn take(&self, cx: &Context, kind: Kind) -> Result<Receiver<Hint>, Error>;
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Hint {
    /// A random number that identifies the instance until it restarts.
    Instance(u64),
    Written(Arc<str>),
    /// Any name may have changed.
    Reset,
}

/// A [`Catalog`] of any type.
pub(super) trait Source: Send + Sync {
    fn names<'a>(&'a self, after: &'a str, limit: usize) -> BoxFuture<'a, Result<Vec<String>, Failure>>;
    fn version<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Version, Failure>>;
    fn take_written(&self) -> Option<BTreeSet<Arc<str>>>;
}

struct Owners<S> {
    catalog: Catalog<S>,
    revision: fn(&S) -> u64,
    exists: fn(&S) -> bool,
}

#[derive(Clone, Default)]
pub(crate) struct Sources {
    pub(super) by_kind: BTreeMap<Kind, Arc<dyn Source>>,
    instance: OnceLock<u64>,
}

impl Sources {
    pub(crate) fn add<S: State>(
        &mut self,
        kind: Kind,
        catalog: Catalog<S>,
        revision: fn(&S) -> u64,
        exists: fn(&S) -> bool,
    ) {
        self.by_kind.insert(kind, Arc::new(Owners { catalog, revision, exists }));
    }

    pub(super) fn server(self) -> Server<WritesContract, Self> {
        WritesServer::new(move || self.clone())
    }
}

impl Writes for Sources {
    async fn take(&self, cx: &Context, kind: Kind) -> Result<Receiver<Hint>, Error> {
        if cx.caller().role() != Role::Node || cx.on_behalf_of().is_some() {
            return Err(Error::Denied("this service is for nodes; call replica.Changes".to_owned()));
        }
        let mut hints = vec![Hint::Instance(*self.instance.get_or_init(|| cx.node_ref().random()))];
        match self.by_kind.get(&kind).map(|source| source.take_written()) {
            Some(Some(names)) => hints.extend(names.into_iter().map(Hint::Written)),
            Some(None) => hints.push(Hint::Reset),
            None => {}
        }
        Ok(Receiver::of(hints))
    }
}

impl<S: State> Source for Owners<S> {
    fn names<'a>(&'a self, after: &'a str, limit: usize) -> BoxFuture<'a, Result<Vec<String>, Failure>> {
        Box::pin(self.catalog.keys(after, limit))
    }

    fn version<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Version, Failure>> {
        Box::pin(async {
            match self.catalog.state(name).await {
                Ok(Some(it)) => Ok(Version { revision: (self.revision)(&it), exists: (self.exists)(&it) }),
                Ok(None) => Ok(Version::default()),
                // One damaged name must not stop the list. Its reader gets the error.
                Err(why) if why.reason() == Reason::Incompatible => Ok(Version { revision: 0, exists: true }),
                Err(why) => Err(why),
            }
        })
    }

    fn take_written(&self) -> Option<BTreeSet<Arc<str>>> {
        self.catalog.take_written()
    }
}

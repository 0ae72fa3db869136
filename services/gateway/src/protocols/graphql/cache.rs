//! Caches callers' schemas and prepared operations until the catalog changes.

use std::{
    num::NonZero,
    sync::{Arc, Weak},
};

use lru::LruCache;
use qmesh::{Caller, identity::NodeId};
use tokio::time::Instant;

use super::{
    error::Error,
    prepared::Prepared,
    view::{Permissions, View},
};
use crate::dispatch::{access::CHECK_EVERY, shared::Shared};

/// Maximum callers whose schema is cached. The least recently used entry is evicted.
const CALLERS_MAX: usize = 4096;
/// Maximum cached schemas, one per set of permissions. The oldest is evicted, and rebuilt on demand.
const VIEWS_MAX: usize = 64;
/// Maximum total weight of prepared operations. An operation's weight is the size of its document in bytes,
/// plus a fixed weight per selection and argument value. The least recently used operation is evicted.
const DOCUMENTS_WEIGHT_MAX: usize = 2 << 20;
/// Fixed weight of an operation and of each selection or value, in addition to the document's size.
const SELECTION_WEIGHT: usize = 32;

/// Three LRU caches: each caller's view (its schema), the view for each set of permissions, and prepared
/// operations.
pub(super) struct Cache {
    /// The catalog version that the views were built from.
    version: Option<u64>,
    /// Number of views built so far. It supplies the id of each new view.
    views_built: u64,
    callers: LruCache<(NodeId, String), CachedView>,
    views: LruCache<Permissions, Arc<View>>,
    documents: LruCache<Document, CachedOperation>,
    /// The total weight of the entries in `documents`.
    weight: usize,
}

/// The cache key of a prepared operation.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Document {
    /// The view's id.
    pub(super) view: u64,
    pub(super) text: String,
    pub(super) operation_name: Option<String>,
}

/// A caller's cached view. It expires quickly, because the rules may change at any time.
struct CachedView {
    view: Weak<View>,
    expires_at: Instant,
}

struct CachedOperation {
    prepared: Arc<Prepared>,
    weight: usize,
}

impl Cache {
    pub(super) fn new() -> Self {
        let capacity = |count| NonZero::new(count).expect("the cache limits are not zero");
        Self {
            version: None,
            views_built: 0,
            callers: LruCache::new(capacity(CALLERS_MAX)),
            views: LruCache::new(capacity(VIEWS_MAX)),
            documents: LruCache::unbounded(),
            weight: 0,
        }
    }

    pub(super) fn view(&mut self, shared: &Shared, caller: &Caller) -> Result<Arc<View>, Error> {
        let catalog = shared.catalog.snapshot();
        if self.version.replace(catalog.version()) != Some(catalog.version()) {
            self.callers.clear();
            self.views.clear();
            self.documents.clear();
            self.weight = 0;
        }
        let (caller_key, now) = ((caller.id(), caller.to_string()), Instant::now());
        if let Some(view) = self
            .callers
            .get(&caller_key)
            .filter(|cached| now < cached.expires_at)
            .and_then(|cached| cached.view.upgrade())
        {
            return Ok(view);
        }
        let permissions = catalog.iter().map(|service| {
            service.contract.methods().iter().map(|method| shared.allows(caller, service, method)).collect()
        });
        let permissions: Permissions = permissions.collect();
        let view = if let Some(view) = self.views.get(&permissions) {
            Arc::clone(view)
        } else {
            self.views_built += 1;
            let view =
                Arc::new(View::new(self.views_built, catalog.iter().cloned().collect(), &permissions)?);
            self.views.put(permissions, Arc::clone(&view));
            view
        };
        self.callers
            .put(caller_key, CachedView { view: Arc::downgrade(&view), expires_at: now + CHECK_EVERY });
        Ok(view)
    }

    pub(super) fn prepared(&mut self, document: &Document) -> Option<Arc<Prepared>> {
        self.documents.get(document).map(|entry| Arc::clone(&entry.prepared))
    }

    pub(super) fn insert_prepared(&mut self, document: Document, prepared: Arc<Prepared>, selections: usize) {
        let weight = document.text.len() + (selections + 1) * SELECTION_WEIGHT;
        self.weight += weight;
        self.weight -=
            self.documents.put(document, CachedOperation { prepared, weight }).map_or(0, |old| old.weight);
        while self.weight > DOCUMENTS_WEIGHT_MAX
            && let Some((_, oldest)) = self.documents.pop_lru()
        {
            self.weight -= oldest.weight;
        }
    }
}

//! The first host's record of each durable service's store.
//!
//! Instances compare their stores only while both run. The registry also keeps a program that was moved, renamed or
//! started on a second host from serving an empty or outdated file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, ensure};
use qmesh::{
    Code, Context, Describe, NodeBuilder, NodeRef, Role, Status,
    durable::StoreRecord,
    files::{self, Access},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::task::spawn_blocking;

/// The name of the contract [`Stores`].
pub(super) const SERVICE: &str = "qmesh.Stores";
/// The version of the file.
const FORMAT: u32 = 1;
/// Maximum services in the registry.
const REGISTERED_MAX: usize = 4096;
/// Maximum length of a service's name in the registry.
const REGISTERED_NAME_BYTES_MAX: usize = 100;
/// The hexadecimal digits of a store's id.
const ID_DIGITS: usize = 16;

/// The stores of the durable services.
#[qmesh::service(name = "qmesh.Stores", internal)]
trait Stores {
    /// Records the caller's store if the service has none, or if it `replaces` that one. Returns the recorded store.
    #[idempotent]
    async fn register(
        &mut self,
        cx: &Context,
        service: String,
        id: String,
        replaces: bool,
    ) -> Result<Entry, Status>;
}

/// A store, and a node that has used it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
struct Entry {
    id: String,
    node: String,
}

#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    stores: BTreeMap<String, Entry>,
}

/// The registry in a data directory, which several commands may share.
#[derive(Clone)]
pub(super) struct Registry(Arc<Path>);

impl Registry {
    pub(super) fn in_directory(data_dir: &Path) -> Self {
        Self(data_dir.into())
    }

    pub(super) fn serve(&self, node: NodeBuilder) -> NodeBuilder {
        let registry = self.clone();
        node.serve(StoresServer::new(move || registry.clone()).internal())
    }

    /// Also records the stores of instances that do not register themselves.
    pub(super) fn follow_mesh(self, node: &NodeRef) {
        let followed = node.clone();
        drop(node.supervise("store-registry", move || self.clone().record_announced(followed.clone())));
    }

    async fn record_announced(self, node: NodeRef) {
        let mut changes = node.directory().watch();
        let mut seen = BTreeSet::new();
        loop {
            let announced = announced_stores(&node);
            seen.retain(|service| announced.contains_key(service));
            for (service, entry) in announced {
                if seen.insert(service.clone())
                    && let Err(why) = self.record(service.clone(), entry, false).await
                {
                    tracing::warn!(target: "qmesh::cli", service, "a store was not registered: {why:#}");
                }
            }
            changes.next().await;
        }
    }

    async fn record(&self, service: String, entry: Entry, replaces: bool) -> anyhow::Result<Entry> {
        let registry = self.clone();
        spawn_blocking(move || registry.update(&service, entry, replaces)).await?
    }

    fn update(&self, service: &str, entry: Entry, replaces: bool) -> anyhow::Result<Entry> {
        ensure!(
            is_valid(service, &entry.id),
            "expected a service's name, and {ID_DIGITS} hexadecimal digits"
        );
        let lock = files::open_or_create(&self.0.join("stores.lock"), Access::Default);
        let _lock = lock.and_then(|file| file.lock().map(|()| file)).context("cannot lock stores.lock")?;
        let path = self.0.join("stores.json");
        let mut content = read(&path)?.unwrap_or_else(|| Content { format: FORMAT, stores: BTreeMap::new() });
        ensure!(content.format == FORMAT, "{} needs a later version of qmesh", path.display());
        if let Some(known) = content.stores.get(service).filter(|known| !replaces || known.id == entry.id) {
            return Ok(known.clone());
        }
        if !replaces && let Some(earlier) = self.other_store_on_this_host(service, &entry.id)? {
            return Ok(earlier);
        }
        let replaced = content.stores.insert(service.to_owned(), entry.clone());
        ensure!(content.stores.len() <= REGISTERED_MAX, "{} is full; remove unused services", path.display());
        files::write(&path, serde_json::to_vec_pretty(&content)?, Access::Default)
            .with_context(|| format!("cannot write {}", path.display()))?;
        if let Some(Entry { id, node }) = replaced {
            tracing::warn!(target: "qmesh::cli", service, "{} replaces the store {id} of {node}", entry.node);
        }
        Ok(entry)
    }

    /// The store of a node that ran without the registry, unless one of them had the store `id`.
    fn other_store_on_this_host(&self, service: &str, id: &str) -> anyhow::Result<Option<Entry>> {
        let mut other = None;
        for folder in fs::read_dir(self.0.join("nodes")).context("cannot list the host's nodes")? {
            let folder = folder?;
            if let Some(record) = read::<StoreRecord>(&folder.path().join(format!("store-{service}.json")))? {
                let entry =
                    Entry { id: record.id.to_string(), node: folder.file_name().display().to_string() };
                if entry.id == id {
                    return Ok(None);
                }
                other = Some(entry);
            }
        }
        Ok(other)
    }
}

impl Stores for Registry {
    async fn register(
        &mut self,
        cx: &Context,
        service: String,
        id: String,
        replaces: bool,
    ) -> Result<Entry, Status> {
        if cx.caller().role() != Role::Node || cx.on_behalf_of().is_some() {
            return Err(Status::new(Code::PermissionDenied, "only a node can register its store"));
        }
        let entry = Entry { id, node: cx.caller().name().to_owned() };
        let recorded = self.record(service, entry, replaces).await;
        recorded.map_err(|why| Status::new(Code::FailedPrecondition, format!("{why:#}")))
    }
}

/// Each instance announces its store as the version of its companion. The lowest id wins a conflict.
fn announced_stores(node: &NodeRef) -> BTreeMap<String, Entry> {
    let mut stores = BTreeMap::<String, Entry>::new();
    for record in node.directory().snapshot().nodes() {
        for companion in &record.services {
            if let Some(service) = companion.name.strip_prefix("state.")
                && is_valid(service, &companion.version)
                && stores.get(service).is_none_or(|other| companion.version < other.id)
            {
                stores.insert(
                    service.to_owned(),
                    Entry { id: companion.version.clone(), node: record.name.clone() },
                );
            }
        }
    }
    stores
}

fn is_valid(service: &str, id: &str) -> bool {
    (1..=REGISTERED_NAME_BYTES_MAX).contains(&service.len())
        && service.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._".contains(&byte))
        && id.len() == ID_DIGITS
        && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn read<T: DeserializeOwned>(path: &Path) -> anyhow::Result<Option<T>> {
    match fs::read(path) {
        Ok(text) => serde_json::from_slice(&text)
            .map(Some)
            .with_context(|| format!("{} is damaged; delete it to forget its stores", path.display())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = r#"{"format":1,"stores":{"a.Listed":{"id":"0000000000000001","node":"old"}}}"#;

    #[test]
    fn the_first_store_stays_until_it_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| fs::write(folder.path().join(file), text).unwrap();
        fs::create_dir_all(folder.path().join("nodes/old")).unwrap();
        write("stores.json", FORMAT_1);
        write("nodes/old/store-a.Unlisted.json", r#"{"format":1,"id":"0000000000000001","location":"a.db"}"#);
        let registry = Registry::in_directory(folder.path());
        let old = Entry { id: "0000000000000001".to_owned(), node: "old".to_owned() };
        let new = Entry { id: "0000000000000002".to_owned(), node: "new".to_owned() };
        assert_eq!(registry.update("a.First", old.clone(), false).unwrap(), old);
        for service in ["a.First", "a.Listed", "a.Unlisted"] {
            assert_eq!(registry.update(service, new.clone(), false).unwrap(), old);
            assert_eq!(registry.update(service, old.clone(), false).unwrap(), old);
            assert_eq!(registry.update(service, new.clone(), true).unwrap(), new);
            assert_eq!(registry.update(service, old.clone(), false).unwrap(), new);
        }
        assert!(registry.update("a/b", new.clone(), false).is_err());
        for (text, advice) in [("", "delete it"), (r#"{"format":2,"stores":{}}"#, "later version")] {
            write("stores.json", text);
            assert!(registry.update("a.First", new.clone(), true).unwrap_err().to_string().contains(advice));
        }
    }
}

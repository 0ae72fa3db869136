//! The first host's record of each durable service's store.
//!
//! Instances compare their stores only while both run. The registry also keeps a program that was moved, renamed or
//! started on a second host from serving an empty or outdated file.
//!
//! Any member can serve a service, and so give it its first store. To replace a store needs the first host's operator.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, ensure};
use qmesh::{
    Code, Context, Describe, NodeBuilder, NodeRef, Status,
    durable::{STATE_PREFIX, StoreId, StoreRecord},
    files::{self, Access},
    identity::Role,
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
/// Maximum replaced stores that are remembered for a service. The oldest are forgotten.
const REPLACED_MAX: usize = 16;
/// The ids of stores in memory count up from 1, and all others are random.
const MEMORY_ID_PREFIX: &str = "00000000";

/// The stores of the durable services.
#[qmesh::service(name = "qmesh.Stores", internal)]
trait Stores {
    /// Records the caller's store if the service has none, or if it `replaces` that one and may do so.
    #[idempotent]
    async fn register(
        &mut self,
        cx: &Context,
        service: String,
        id: String,
        replaces: bool,
    ) -> Result<Registered, Status>;
}

/// The recorded store, and a node that has used it.
#[derive(Debug, Serialize, Deserialize, Describe)]
struct Registered {
    id: String,
    node: String,
    /// Why the caller's store has not replaced it, if that was requested.
    objection: Option<String>,
}

/// A store, and a node that has used it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Entry {
    id: String,
    node: String,
    /// The earlier stores, the latest first. A forgotten `--accept-store` must not bring one back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replaced: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    stores: BTreeMap<String, Entry>,
}

/// The registry in a data directory, which several commands may share.
#[derive(Clone)]
pub(super) struct Registry {
    data_dir: Arc<Path>,
    /// The ids of this command's `--accept-store`, which the nodes of other hosts may register as replacements.
    accepted: Arc<[String]>,
}

// === impl Registry ===

impl Registry {
    pub(super) fn new(data_dir: &Path, accepted: impl Iterator<Item = u64>) -> Self {
        Self { data_dir: data_dir.into(), accepted: accepted.map(|id| StoreId(id).to_string()).collect() }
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

    async fn record(&self, service: String, entry: Entry, replaces: bool) -> anyhow::Result<Registered> {
        let registry = self.clone();
        spawn_blocking(move || registry.update(&service, entry, replaces)).await?
    }

    fn update(&self, service: &str, mut entry: Entry, replaces: bool) -> anyhow::Result<Registered> {
        ensure!(
            is_valid(service, &entry.id),
            "expected a service's name, and {ID_DIGITS} hexadecimal digits"
        );
        let lock = files::open_or_create(&self.data_dir.join("stores.lock"), Access::Default);
        let _lock = lock.and_then(|file| file.lock().map(|()| file)).context("cannot lock stores.lock")?;
        let path = self.data_dir.join("stores.json");
        let mut content = read(&path)?.unwrap_or_else(|| Content { format: FORMAT, stores: BTreeMap::new() });
        ensure!(content.format == FORMAT, "{} needs a later version of qmesh", path.display());
        let known = match content.stores.remove(service) {
            Some(known) if known.id == entry.id => return Ok(known.answer(None)),
            Some(known) => Some(known),
            None => self.other_store_on_this_host(service, &entry.id)?,
        };
        if let Some(known) = &known {
            if !replaces {
                return Ok(known.answer(None));
            }
            if let Some(objection) = self.objection(service, known, &entry)? {
                return Ok(known.answer(Some(objection)));
            }
            let replaced = [&known.id].into_iter().chain(&known.replaced);
            entry.replaced = replaced.take(REPLACED_MAX).cloned().collect();
        }
        content.stores.insert(service.to_owned(), entry.clone());
        ensure!(content.stores.len() <= REGISTERED_MAX, "{} is full; remove unused services", path.display());
        files::write(&path, serde_json::to_vec_pretty(&content)?, Access::Default)
            .with_context(|| format!("cannot write {}", path.display()))?;
        if let Some(Entry { id, node, .. }) = known {
            tracing::warn!(target: "qmesh::cli", service, "{} replaces the store {id} of {node}", entry.node);
        }
        Ok(entry.answer(None))
    }

    /// Why `new` may not replace `known`.
    fn objection(&self, service: &str, known: &Entry, new: &Entry) -> anyhow::Result<Option<String>> {
        let Entry { id, node, replaced } = known;
        if replaced.contains(&new.id) {
            return Ok(Some(format!(
                "this store was given up for the store {id} of {node}; remove it from `--accept-store`, or, to \
                 return to it, remove {service} from stores.json on the first host"
            )));
        }
        let is_on_this_host = self.node_folders()?.iter().any(|(name, _)| *name == new.node);
        Ok((!is_on_this_host && !self.accepted.contains(&new.id)).then(|| {
            format!(
                "only the first host can give up the store {id} of {node}: restart `qmesh up` there with \
                 `--accept-store {}` too",
                new.id
            )
        }))
    }

    /// The names and folders of this host's nodes.
    fn node_folders(&self) -> anyhow::Result<Vec<(String, PathBuf)>> {
        let folders =
            fs::read_dir(self.data_dir.join("nodes")).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let folders = folders.context("cannot list the host's nodes")?;
        Ok(folders.iter().map(|folder| (folder.file_name().display().to_string(), folder.path())).collect())
    }

    /// The store of a node that ran without the registry, unless one of them had the store `id`.
    fn other_store_on_this_host(&self, service: &str, id: &str) -> anyhow::Result<Option<Entry>> {
        let mut other = None;
        for (node, folder) in self.node_folders()? {
            if let Some(record) = read::<StoreRecord>(&folder.join(format!("store-{service}.json")))? {
                let entry = Entry::new(record.id.to_string(), node);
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
    ) -> Result<Registered, Status> {
        if cx.caller().role() != Role::Node || cx.on_behalf_of().is_some() {
            return Err(Status::new(Code::PermissionDenied, "only a node can register its store"));
        }
        let entry = Entry::new(id, cx.caller().name().to_owned());
        let recorded = self.record(service, entry, replaces).await;
        recorded.map_err(|why| Status::new(Code::FailedPrecondition, format!("{why:#}")))
    }
}

// === impl Entry ===

impl Entry {
    const fn new(id: String, node: String) -> Self {
        Self { id, node, replaced: Vec::new() }
    }

    fn answer(&self, objection: Option<String>) -> Registered {
        Registered { id: self.id.clone(), node: self.node.clone(), objection }
    }
}

/// Each instance announces its store as the version of its companion. The lowest id wins a conflict. A store in
/// memory is left out, since it ends with its process.
fn announced_stores(node: &NodeRef) -> BTreeMap<String, Entry> {
    let mut stores = BTreeMap::<String, Entry>::new();
    for record in node.directory().snapshot().nodes() {
        for companion in &record.services {
            if let Some(service) = companion.name.strip_prefix(STATE_PREFIX)
                && is_valid(service, &companion.version)
                && !companion.version.starts_with(MEMORY_ID_PREFIX)
                && stores.get(service).is_none_or(|other| companion.version < other.id)
            {
                stores.insert(service.to_owned(), Entry::new(companion.version.clone(), record.name.clone()));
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
    use qmesh::testing::MemoryStore;
    use qmesh_replicas::ReplicaService;
    use tempfile::TempDir;

    use super::*;

    const FORMAT_1: &str = r#"{"format":1,"stores":{"a.Listed":{"id":"0000000000000001","node":"old"}}}"#;

    /// A data directory with the node `old`, which has the store 1 for `a.Listed` and `a.Unlisted`.
    fn data_dir() -> TempDir {
        let folder = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| fs::write(folder.path().join(file), text).unwrap();
        fs::create_dir_all(folder.path().join("nodes/old")).unwrap();
        write("stores.json", FORMAT_1);
        write("nodes/old/store-a.Unlisted.json", r#"{"format":1,"id":"0000000000000001","location":"a.db"}"#);
        folder
    }

    fn entry(id: u64, node: &str) -> Entry {
        Entry::new(StoreId(id).to_string(), node.to_owned())
    }

    #[test]
    fn the_first_store_stays_until_the_first_host_replaces_it() {
        let folder = data_dir();
        let registry = Registry::new(folder.path(), [3].into_iter());
        registry.update("a.First", entry(1, "old"), false).unwrap();
        for service in ["a.Unlisted", "a.First", "a.Listed"] {
            for (id, node, replaces, registered, objection) in [
                (2, "remote", false, 1, ""),
                (2, "remote", true, 1, "only the first host"),
                (1, "old", false, 1, ""),
                (2, "old", true, 2, ""),
                (3, "remote", true, 3, ""),
                (4, "remote", true, 3, "only the first host"),
                (2, "old", true, 3, "was given up"),
                (1, "old", false, 3, ""),
            ] {
                let answer = registry.update(service, entry(id, node), replaces).unwrap();
                assert_eq!(answer.id, StoreId(registered).to_string(), "{service}, {id} of {node}");
                let given = answer.objection.unwrap_or_default();
                assert!(given.contains(objection) && given.is_empty() == objection.is_empty(), "{given}");
            }
        }
    }

    #[test]
    fn an_invalid_name_or_file_is_refused() {
        let folder = data_dir();
        let registry = Registry::new(folder.path(), std::iter::empty());
        assert!(registry.update("a/b", entry(2, "old"), false).is_err());
        for (text, advice) in [("", "delete it"), (r#"{"format":2,"stores":{}}"#, "later version")] {
            fs::write(folder.path().join("stores.json"), text).unwrap();
            let error = registry.update("a.First", entry(2, "old"), true).unwrap_err();
            assert!(error.to_string().contains(advice));
        }
    }

    #[tokio::test]
    async fn a_store_in_memory_is_not_registered() {
        let node = qmesh::Node::builder("maps")
            .identity(qmesh::Identity::issued_by(&qmesh::Authority::ephemeral("test").unwrap()));
        let node = ReplicaService::new(MemoryStore::new()).serve(node).start().await.unwrap();
        node.ready().await.unwrap();
        let mut changes = node.directory().watch();
        let has_id = |companion: &qmesh::directory::ServiceRecord| is_valid("a", &companion.version);
        while !node.directory().snapshot().nodes().any(|record| record.services.iter().any(has_id)) {
            changes.next().await;
        }
        assert!(announced_stores(&NodeRef::from(&node)).is_empty());
    }
}

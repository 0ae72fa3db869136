//! The call `qmesh.Publish`, with which a peer of a listener publishes itself.

use std::collections::BTreeMap;

use qmesh::Caller;
use qmesh_qtalk::Peer;
use serde_json::value::RawValue;
use tokio::sync::Mutex;
use tokio_util::task::TaskTracker;

use super::{Offer, PeerMethod, Publication, method::excerpt};
use crate::shared::Shared;

/// The most services that one session publishes.
const SESSION_SERVICES_MAX: usize = 8;
/// The most bytes of the arguments of `qmesh.Publish`, as JSON.
const PUBLISH_BYTES_MAX: usize = 64 << 10;

/// What one session has published, by the names of the services.
#[derive(Debug, Default)]
pub(crate) struct Publications(Mutex<BTreeMap<String, Publication>>);

impl Publications {
    /// Publishes what the arguments name. `calls` gets a token for each call that runs at the peer.
    ///
    /// # Errors
    /// The text for the peer.
    pub(crate) async fn publish(
        &self,
        shared: &Shared,
        caller: &Caller,
        peer: &Peer,
        calls: &TaskTracker,
        arguments: &[u8],
    ) -> Result<(), String> {
        if arguments.len() > PUBLISH_BYTES_MAX {
            return Err(format!("the arguments of qmesh.Publish have more than {PUBLISH_BYTES_MAX} bytes"));
        }
        let (name, methods): (String, Vec<&RawValue>) = serde_json::from_slice(arguments).map_err(
            |_| r#"qmesh.Publish takes a name and a list of methods, such as ["text.Tools", ["Upper"]]"#,
        )?;
        if !shared.may_publish(caller, &name) {
            let name = excerpt(&name, 100);
            return Err(format!(
                "{caller} may not publish {name:?}: the node's owner allows it by --qtalk-publish"
            ));
        }
        let methods =
            methods.iter().map(|method| PeerMethod::from_json(method.get())).collect::<Result<_, _>>();
        let offer = methods
            .map_err(Into::into)
            .and_then(|methods| Offer::new(&name, methods, peer.clone(), calls.clone()));
        let offer = Offer { caller: Some(caller.name().to_owned()), ..offer.map_err(|why| why.to_string())? };
        let mut published = self.0.lock().await;
        if published.contains_key(&name) {
            return Err(format!("this session publishes {name} already"));
        }
        if published.len() >= SESSION_SERVICES_MAX {
            return Err(format!("a session publishes at most {SESSION_SERVICES_MAX} services"));
        }
        published.insert(name, shared.publisher.accept(offer).await.map_err(|why| why.to_string())?);
        Ok(())
    }

    pub(crate) async fn is_empty(&self) -> bool {
        self.0.lock().await.is_empty()
    }
}

//! Handles `qmesh.Publish`, which a connected qtalk peer calls to publish its functions as a mesh service.

use std::{collections::BTreeMap, time::Duration};

use qmesh::{Caller, description::Description};
use qmesh_qtalk::Peer;
use serde_json::value::RawValue;
use tokio::{sync::Mutex, time::timeout};
use tokio_util::task::TaskTracker;

use super::{Offer, PeerMethod, Publication, method::excerpt};
use crate::protocols::qtalk::ListenerState;

/// Maximum services published by one session. Further ones are rejected.
const SESSION_SERVICES_MAX: usize = 8;
/// Maximum size of the arguments of `qmesh.Publish` as JSON. Larger requests are rejected.
const PUBLISH_BYTES_MAX: usize = 64 << 10;
/// Time that `qmesh.Publish` waits for the new methods to appear in the catalog. After it, the call replies
/// anyway.
const CATALOG_WAIT_MAX: Duration = Duration::from_secs(2);

/// One session's publications, by service name.
#[derive(Debug, Default)]
pub(crate) struct Publications(Mutex<BTreeMap<String, Publication>>);

impl Publications {
    /// Publishes the service named in the arguments. `calls` tracks each call that runs at the peer.
    ///
    /// # Errors
    /// The error message for the peer.
    pub(in crate::protocols::qtalk) async fn publish(
        &self,
        ListenerState { shared, publisher, .. }: &ListenerState,
        caller: &Caller,
        peer: &Peer,
        calls: &TaskTracker,
        arguments: &[u8],
    ) -> Result<(), String> {
        if arguments.len() > PUBLISH_BYTES_MAX {
            return Err(format!("the arguments of qmesh.Publish have more than {PUBLISH_BYTES_MAX} bytes"));
        }
        let (name, methods): (String, Vec<&RawValue>) = serde_json::from_slice(arguments).map_err(
            |_malformed| r#"qmesh.Publish takes a name and a list of methods, such as ["text.Tools", ["Upper"]]"#,
        )?;
        if !shared.may_publish(caller, &name) {
            let name = excerpt(&name, 100);
            return Err(format!("{caller} may not publish {name:?}: allow it with --qtalk-publish"));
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
            return Err(format!("a session may publish at most {SESSION_SERVICES_MAX} services"));
        }
        let offered = signatures(&offer.description);
        published.insert(name.clone(), publisher.accept(offer).await.map_err(|why| why.to_string())?);
        // Wait for the catalog, which may still have an earlier peer's methods with a different parameter
        // order.
        let mut catalog = shared.catalog.watch();
        let known = catalog.wait_for(|services| {
            services.get(&name).is_some_and(|service| signatures(service.contract.description()) == offered)
        });
        let _is_late = timeout(CATALOG_WAIT_MAX, known).await.is_err();
        Ok(())
    }

    pub(crate) async fn is_empty(&self) -> bool {
        self.0.lock().await.is_empty()
    }
}

fn signatures(description: &Description) -> Vec<String> {
    description.methods.iter().map(|method| method.signature.clone()).collect()
}

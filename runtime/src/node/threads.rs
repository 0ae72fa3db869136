//! Supervises a node's helpers: the watchdog for blocked workers, and the thread of multicast DNS.

use std::sync::{Arc, Weak};

use qmesh_discovery::SeedSource;
use qmesh_transport::Runtimes;

use crate::{
    node::{NodeInner, ROOT, stalls},
    supervisor::{ActorKind, ChildSpec, looper},
    task::{Executor, Panic},
};

#[derive(Clone)]
enum HelperThread {
    Watchdog(Runtimes, Weak<NodeInner>),
    #[cfg(feature = "mdns")]
    Mdns(qmesh_discovery::Mdns),
}

/// Starts a child of the node for each thread.
#[cfg_attr(not(feature = "mdns"), expect(unused_variables, reason = "only mDNS is a source with a thread"))]
pub(crate) async fn supervise(node: &Arc<NodeInner>, seeds: &[SeedSource]) -> Result<(), String> {
    if let Some(runtimes) = node.runtimes() {
        let watchdog = HelperThread::Watchdog(runtimes.clone(), Arc::downgrade(node));
        node.supervisor().start(watchdog.child(node, "io-watchdog")).await?;
    }
    #[cfg(feature = "mdns")]
    for source in seeds {
        if let SeedSource::Mdns(mdns) = source {
            node.supervisor().start(HelperThread::Mdns(mdns.clone()).child(node, "mdns")).await?;
        }
    }
    Ok(())
}

impl HelperThread {
    /// A child that fails when the thread dies, and whose restart replaces the thread.
    fn child(self, node: &NodeInner, base_name: &str) -> ChildSpec {
        let mut name = base_name.to_owned();
        let mut number = 1;
        while node.supervisor().has(&name) {
            number += 1;
            name = format!("{base_name}~{number}");
        }
        let path = format!("{ROOT}/{name}");
        let panics = Arc::clone(&node.tree().panics);
        let spawn = looper(Executor::Ambient, move || {
            let thread = self.clone();
            let panics = Arc::clone(&panics);
            let path = path.clone();
            Box::pin(async move {
                let message = thread.run().await?;
                Err(panics.record(&path, &Panic::of(&message)))
            })
        });
        ChildSpec::permanent(name, ActorKind::Thread, spawn)
    }

    /// Returns the message of the thread's panic, or why it cannot start.
    async fn run(self) -> Result<String, String> {
        match self {
            Self::Watchdog(runtimes, node) => {
                let node = node.upgrade().ok_or("the node has stopped")?;
                tokio::select! {
                    biased;
                    message = runtimes.run_watchdog() => Ok(message),
                    never = stalls::run(&node, &runtimes) => match never {},
                }
            }
            #[cfg(feature = "mdns")]
            Self::Mdns(mdns) => {
                mdns.run().await.map_err(|error| error.to_string())?;
                Ok(Panic::last_message_on("mDNS_daemon"))
            }
        }
    }
}

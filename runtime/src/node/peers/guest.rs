//! Serves the session of a control client, which is not a member of the mesh.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use parking_lot::Mutex;

use crate::{
    node::{
        NodeInner,
        peers::{control_channel, hello::GreetedSession},
    },
    supervisor::{ActorKind, ChildSpec, looper},
};

impl NodeInner {
    /// Serves a control client until its session closes.
    pub(crate) async fn serve_control_client(self: &Arc<Self>, greeted: GreetedSession) {
        let number = self.control_clients.fetch_add(1, Relaxed) + 1;
        let node = Arc::downgrade(self);
        let executor = greeted.link.executor().clone();
        let greeted = Mutex::new(Some(greeted));
        // `looper` creates an actor that runs the future. The actor is never restarted.
        let spawn = looper(executor, move || {
            let (node, greeted) = (node.upgrade(), greeted.lock().take());
            Box::pin(async move {
                let (Some(node), Some(greeted)) = (node, greeted) else { return Ok(()) };
                let GreetedSession { link, mut frames, mut writer, .. } = greeted;
                tokio::select! {
                    biased;
                    _ = link.session().closed() => {}
                    _ = control_channel::run(&node, None, &link, &mut frames, &mut writer) => {}
                    () = node.parts.control.relay(&node, &link) => {}
                }
                Ok(())
            })
        });
        let name = format!("client/{number}");
        let spec = ChildSpec {
            name,
            kind: ActorKind::Session,
            restart: None,
            spawn,
            on_permanent_stop: None,
            probe: None,
        };
        if let Err(why) = self.parts.supervisor.start(spec).await {
            tracing::warn!(target: "qmesh::runtime", why, "cannot serve a control client");
        }
    }
}

//! Serves the session of a control client, which is not a member of the mesh.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use crate::{
    node::{
        NodeInner,
        peers::{control_channel, hello::GreetedSession},
    },
    supervisor::{ActorKind, ChildSpec, Work},
};

impl NodeInner {
    /// Serves a control client until its session closes.
    pub(crate) async fn serve_control_client(self: &Arc<Self>, greeted: GreetedSession) {
        let number = self.control_clients.fetch_add(1, Relaxed) + 1;
        let node = Arc::downgrade(self);
        let executor = greeted.link.executor().clone();
        let work: Work = Box::pin(async move {
            let Some(node) = node.upgrade() else { return Ok(()) };
            let GreetedSession { link, mut frames, mut writer, .. } = greeted;
            tokio::select! {
                biased;
                _ = link.session().closed() => {}
                _ = control_channel::run(&node, None, &link, &mut frames, &mut writer) => {}
                () = node.parts.control.relay(&node, &link) => {}
            }
            node.report_driver_panic(&link);
            Ok(())
        });
        let spec = ChildSpec::once(format!("client/{number}"), ActorKind::Session, executor, || work);
        if let Err(why) = self.parts.supervisor.start(spec).await {
            tracing::warn!(target: "qmesh::runtime", why, "cannot serve a control client");
        }
    }
}

//! Follows the replacement of the mesh's root CA, which the new root announces in its revocation list.

use qmesh_transport::Identity;

use crate::node::NodeInner;

/// Stores and applies the roots that the lists name, and starts a renewal for each new list.
pub(super) async fn follow(node: &NodeInner, identity: &Identity) -> ! {
    let (mut changes, mut followed) = (node.lists_replaced.follow(), Vec::new());
    loop {
        let mut lists = node.revocations().lists();
        lists.retain(|list| list.replaces().is_some());
        if lists != followed {
            let stored = lists.iter().try_for_each(|list| identity.follow_replacement(list).map(drop));
            let stored = stored.map_err(|error| format!("the new authority was not stored: {error}"));
            // Reload even if nothing was written, because another process may share the files.
            node.report_renewal(stored.and_then(|()| node.reload_credentials(identity)));
            node.renewal_checks.bump();
            followed = lists;
        }
        changes.changed().await;
    }
}

//! The services and callbacks that a peer offers to the mesh, and the two selectors that manage them.

use bytes::Bytes;
use qmesh_qtalk::Peer;

use super::{callbacks::Callbacks, publish::request::Publications, session::SessionState, values::to_json};

/// The services and callbacks of one session. Dropping this value stops them.
#[derive(Debug, Default)]
pub(super) struct Offers {
    publications: Publications,
    pub(super) callbacks: Callbacks,
}

impl Offers {
    /// Handles `qmesh.Publish` or `qmesh.Release`, and returns `None` for other selectors. The error is the
    /// message for the peer.
    pub(super) async fn handle_control_call(
        &self,
        state: &SessionState,
        peer: &Peer,
        selector: &str,
        frame: &Bytes,
    ) -> Option<Result<(), String>> {
        let is_publish = match selector {
            "/qmesh/Publish" => true,
            "/qmesh/Release" => false,
            _ => return None,
        };
        let (shared, authenticated) = (&state.listener_state.shared, &state.authenticated);
        let handled = async {
            // The caller's credentials must still be valid.
            shared
                .check_proof(&authenticated.caller, &authenticated.validity())
                .map_err(|status| status.message_with_outcome())?;
            let arguments = to_json(peer.codec(), frame)?;
            if is_publish {
                self.publications
                    .publish(&state.listener_state, &authenticated.caller, peer, &state.calls, &arguments)
                    .await
            } else {
                self.callbacks.release(&arguments).await
            }
        };
        Some(Box::pin(handled).await)
    }

    pub(super) async fn is_empty(&self) -> bool {
        self.publications.is_empty().await && self.callbacks.is_empty().await
    }
}

//! Opening sessions over byte streams.

use std::sync::Arc;

use async_trait::async_trait;

use super::{connect::connect_and_handshake, sessions::Sessions};
use crate::{Address, DialError, Dialer, NodeId, Session};

#[derive(Debug)]
pub(super) struct StreamDialer(pub(super) Arc<Sessions>);

#[async_trait]
impl Dialer for StreamDialer {
    async fn dial(&self, address: &Address, expected: Option<NodeId>) -> Result<Arc<dyn Session>, DialError> {
        connect_and_handshake(address, &self.0.config, |connected| {
            self.0.dial_over(connected.stream, connected.ends, address, expected)
        })
        .await
    }
}

//! What a program does with byte streams at its node: protocols of its own, and child processes that
//! are nodes, too.

use qmesh_transport::{Protocol, ProtocolError, VisitorStream, Visitors};

use crate::{
    call::{Failure, Reason},
    handle::Node,
};

impl Node {
    /// Speaks a protocol of the program on the node's listeners for byte streams (`tcp`, `unix`, `ws`,
    /// `wss`), beside qmesh's own. Peers are told apart by the name of the protocol in TLS (ALPN), or by
    /// the first bytes that they send.
    ///
    /// ```
    /// use qmesh::{Node, Protocol, ProtocolError};
    ///
    /// async fn chat(node: &Node) -> Result<(), ProtocolError> {
    ///     let mut visitors = node.speak(Protocol::alpn("chat/1"))?;
    ///     while let Some(visitor) = visitors.accept().await {
    ///         let name = visitor.peer.as_ref().map_or("somebody", |peer| peer.name());
    ///         println!("{name} is here"); // and speaks on `visitor.stream`
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// The protocol is spoken already, or cannot be told from those of qmesh.
    pub fn speak(&self, protocol: Protocol) -> Result<Visitors, ProtocolError> {
        self.inner().sockets().protocols.add(protocol)
    }

    /// Connects to a program at another node that [speaks](Self::speak) the protocol with this name
    /// (ALPN). Both nodes prove who they are, as for a session.
    ///
    /// # Errors
    /// *Not sent*: the node is unknown, cannot be reached by a byte stream, or does not speak the
    /// protocol. If the node refuses this one, the first read fails.
    ///
    /// # Cancel safety
    /// Cancelling gives up the connection.
    pub async fn visit(&self, node: &str, protocol: &str) -> Result<VisitorStream, Failure> {
        let snapshot = self.inner().snapshot();
        let Some(record) = snapshot.nodes().find(|record| record.name == node) else {
            return Err(Failure::not_sent(Reason::NoEndpoint, format!("the mesh has no node `{node}`")));
        };
        let visited = self.inner().sockets().visit(&record.addresses, protocol, record.id).await;
        visited.map_err(|problem| {
            let why = problem.map_or_else(
                || format!("`{node}` listens on no byte stream, such as tcp or unix"),
                |problem| problem.to_string(),
            );
            Failure::not_sent(Reason::Unreachable, why).at(node)
        })
    }

    /// Starts a program that has a node of the same mesh, and joins it over the program's standard input
    /// and output. Returns the name of its node. The program calls
    /// [`listen(Address::Stdio)`](crate::NodeBuilder::listen), or is `qmesh serve … --listen stdio:`.
    ///
    /// The child needs no seed: it hears of the mesh from this node. Its standard error is as the command
    /// says. If one of the two processes ends, the other one notices it at once. With
    /// [`kill_on_drop`](tokio::process::Command::kill_on_drop), the child is killed when the session ends.
    ///
    /// # Errors
    /// *Not sent*: the program does not start, or is no node that this one accepts.
    ///
    /// # Cancel safety
    /// Cancelling ends the child's input.
    #[cfg(all(unix, feature = "stdio"))]
    pub async fn start_child(&self, command: tokio::process::Command) -> Result<String, Failure> {
        let node = self.inner();
        let greeted = node.dial_child(command).await;
        let greeted = greeted.map_err(|why| Failure::not_sent(Reason::Unreachable, why.to_string()))?;
        let name = greeted.name.clone();
        node.adopt_session(greeted).await;
        Ok(name)
    }
}

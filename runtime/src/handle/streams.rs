//! Byte streams on a node: custom protocols, and child processes that run nodes.

use qmesh_transport::{Protocol, ProtocolError, VisitorStream, Visitors};

use crate::{
    call::{Failure, Reason},
    handle::Node,
};

impl Node {
    /// Serves a custom protocol alongside qmesh on the node's byte-stream listeners (`tcp`, `unix`, `ws`,
    /// `wss`), and returns its incoming connections. The protocol of a connection is detected from its TLS
    /// ALPN name or its first bytes.
    ///
    /// ```
    /// use qmesh::{Node, net::{Protocol, ProtocolError}};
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
    /// The protocol is already registered, or cannot be distinguished from qmesh's own protocols.
    pub fn speak(&self, protocol: Protocol) -> Result<Visitors, ProtocolError> {
        self.inner().sockets().protocols.add(protocol)
    }

    /// Connects to a custom protocol, given by its ALPN name, that another node [serves](Self::speak). Both
    /// nodes authenticate, as for a session.
    ///
    /// # Errors
    /// *Not sent*: the other node is unknown, is not reachable over a byte stream, or does not serve the
    /// protocol. If the other node rejects this node, the connection is still returned, and its first read
    /// fails.
    ///
    /// # Cancel safety
    /// Cancelling abandons the connection attempt.
    pub async fn visit(&self, node: &str, protocol: &str) -> Result<VisitorStream, Failure> {
        let snapshot = self.inner().snapshot();
        let Some(record) = snapshot.nodes().find(|record| record.name == node) else {
            return Err(Failure::not_sent(Reason::NoEndpoint, format!("the mesh has no node `{node}`")));
        };
        let connected = self.inner().visit(record, protocol).await;
        connected.map_err(|problem| {
            let why = problem.map_or_else(
                || format!("`{node}` listens on no byte stream, such as tcp or unix"),
                |problem| problem.to_string(),
            );
            Failure::not_sent(Reason::Unreachable, why).at(node)
        })
    }

    /// Spawns a child process that runs a node of the same mesh, and connects to it over its standard input
    /// and output. Returns the name of the child's node. The child must call
    /// [`listen(Address::Stdio)`](crate::NodeBuilder::listen), or be `qmesh serve … --listen stdio:`.
    ///
    /// The child needs no seed, because it discovers the mesh through this node. Its standard error is left
    /// as configured in `command`. If either process exits, the other notices immediately. With
    /// [`kill_on_drop`](tokio::process::Command::kill_on_drop), the child is killed when the session closes.
    ///
    /// # Errors
    /// *Not sent*: the program does not start, or does not run a node that this node accepts.
    ///
    /// # Cancel safety
    /// Cancelling closes the child's standard input.
    #[cfg(all(unix, feature = "stdio"))]
    pub async fn start_child(&self, command: tokio::process::Command) -> Result<String, Failure> {
        let node = self.inner();
        let parent = std::sync::Arc::clone(node);
        // The pipes belong to the runtime that creates them, and must work during a stall.
        let greeted = node.own_executor().run(async move { parent.dial_child(command).await }).await;
        let greeted = greeted.map_err(|why| Failure::not_sent(Reason::Unreachable, why.to_string()))?;
        let name = greeted.name.clone();
        node.adopt_session(greeted).await;
        Ok(name)
    }
}

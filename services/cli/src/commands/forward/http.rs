//! Hands the connections of a forwarded port to the HTTP proxy, if their name is an HTTP service.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Once, PoisonError},
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use qmesh::{Address, Failure, Node, NodeRef, Outcome, Reason};
use qmesh_http::{Proxy, is_http_service, problem};
use qmesh_services::tunnel::{Stream, Takeover};

/// Maximum names whose kind is remembered. Beyond it, one is forgotten.
const REMEMBERED_NAMES_MAX: usize = 1024;

/// The HTTP side of a port. The node's memory budget limits its connections, and the node's drain waits for them.
pub(super) struct HttpPort {
    node: NodeRef,
    proxy: Proxy,
    address: Address,
    is_always_http: bool,
    /// Whether each name was an HTTP service when it last had a ready instance.
    was_http: Mutex<BTreeMap<String, bool>>,
    warning: Once,
}

impl HttpPort {
    /// If the port has a fixed `name`, follows its kind also while no client connects.
    pub(super) fn start(
        node: &Node,
        proxy: &Proxy,
        address: &Address,
        name: Option<&str>,
        is_always_http: bool,
    ) -> Arc<Self> {
        let port = Arc::new(Self {
            node: node.into(),
            proxy: proxy.clone(),
            address: address.clone(),
            is_always_http,
            was_http: Mutex::default(),
            warning: Once::new(),
        });
        if let Some(name) = name.map(str::to_owned) {
            let port = Arc::clone(&port);
            node.supervise("forward/directory", move || {
                let port = Arc::clone(&port);
                let name = name.clone();
                async move {
                    let mut directory = port.node.directory().watch();
                    loop {
                        port.wants(&name);
                        directory.next().await;
                    }
                }
            });
        }
        port
    }

    /// `None` if the name has never had a ready instance.
    fn is_http(&self, name: &str) -> Option<bool> {
        let mut was_http = self.was_http.lock().unwrap_or_else(PoisonError::into_inner);
        let snapshot = self.node.directory().snapshot();
        let is_http = is_http_service(&self.node, name);
        // If the directory has changed meanwhile, an HTTP service may just have left it.
        let is_current = || Arc::ptr_eq(&snapshot, &self.node.directory().snapshot());
        if is_http || (!snapshot.endpoints(name).is_empty() && is_current()) {
            if was_http.len() >= REMEMBERED_NAMES_MAX {
                was_http.pop_first();
            }
            was_http.insert(name.to_owned(), is_http);
        }
        was_http.get(name).copied()
    }
}

impl Takeover for HttpPort {
    fn wants(&self, name: &str) -> bool {
        let is_http = self.is_always_http || self.is_http(name) == Some(true);
        if is_http && !self.address.is_loopback() {
            self.warning.call_once(|| {
                tracing::warn!(
                    target: "qmesh::cli",
                    "{} is not a loopback address: other hosts can call {name} as this node, without TLS; \
                     `qmesh gateway --gateway-http {name}` authenticates them", self.address
                );
            });
        }
        is_http
    }

    fn take(&self, name: &str, stream: Stream, received: Bytes) {
        let proxy = self.proxy.to(name);
        self.node.spawn_named(
            "forward/http-connections",
            match stream {
                Stream::Tcp(stream) => proxy.serve_tcp_after(received, stream),
                #[cfg(unix)]
                Stream::Unix(stream) => {
                    let (reader, writer) = stream.into_split();
                    let reader = tokio::io::AsyncReadExt::chain(std::io::Cursor::new(received), reader);
                    proxy.serve(tokio::io::join(reader, writer))
                }
            },
        );
    }

    /// The proxy would wait for the name a second time, and keep the connection although a tunnel may still appear.
    fn refusal(&self, name: &str, received: &[u8]) -> Option<Vec<u8>> {
        let line = received.split(|byte| *byte == b'\n').next()?.trim_ascii_end();
        if self.is_http(name) == Some(false)
            || !(line.ends_with(b" HTTP/1.1") || line.ends_with(b" HTTP/1.0"))
        {
            return None;
        }
        let failure = Failure::new(Outcome::NotSent, Reason::NoEndpoint, format!("no node serves {name}"));
        let (head, body) = problem(&failure).into_parts();
        let body = body.bytes(usize::MAX).now_or_never()?.ok()?;
        let mut text =
            format!("HTTP/1.1 {}\r\nconnection: close\r\ncontent-length: {}\r\n", head.status, body.len());
        for (name, value) in &head.headers {
            text.extend([name.as_str(), ": ", value.to_str().ok()?, "\r\n"]);
        }
        Some([text.as_bytes(), b"\r\n", if line.starts_with(b"HEAD ") { &[] } else { &body }].concat())
    }
}

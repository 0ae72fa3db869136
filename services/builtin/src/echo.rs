//! `echo.Echo`: returns what it is sent.

use qmesh::{Context, Describe, Failure, Receiver, Server};
use serde::{Deserialize, Serialize};

/// Returns what it is sent. It is the first service to call in a new mesh.
#[qmesh::service(name = "echo.Echo")]
pub trait Echo {
    /// Returns the text.
    #[idempotent]
    async fn say(&self, text: String) -> String;

    /// Returns each text as soon as it comes.
    async fn repeat(&self, texts: Receiver<String>) -> Receiver<String>;

    /// Returns the number of texts, if their stream did not break.
    async fn count(&self, texts: Receiver<String>) -> Result<u64, EchoError>;

    /// Returns who called, as proven by the handshake, and which node answers.
    #[idempotent]
    async fn who_am_i(&self, cx: &Context) -> Introduction;

    /// Fails with the service's own error, to try how a caller handles it.
    #[idempotent]
    async fn fail(&self, reason: String) -> Result<(), EchoError>;
}

/// The two parties of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[non_exhaustive]
pub struct Introduction {
    /// The caller's name in its certificate.
    pub caller: String,
    /// The caller's id, which derives from its key.
    pub caller_id: String,
    /// The command line for which the caller calls, if there is one.
    pub on_behalf_of: Option<String>,
    /// The name of the node that answers.
    pub node: String,
}

/// The service's own error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum EchoError {
    /// The caller asked for it.
    #[error("failed, as asked: {0}")]
    Asked(String),
    /// The stream of texts broke: how many texts came before, and why.
    #[error("the stream was aborted after {0} texts: {1}")]
    Cut(u64, Failure),
}

/// Returns the service, for a node to serve.
pub fn server() -> Server<EchoContract, impl Echo> {
    EchoServer::new(|| EchoService).version(qmesh_ingress::BUILT_IN_VERSION)
}

/// The service has no state.
struct EchoService;

// === impl EchoService ===

impl Echo for EchoService {
    async fn say(&self, text: String) -> String {
        text
    }

    async fn repeat(&self, texts: Receiver<String>) -> Receiver<String> {
        texts
    }

    async fn count(&self, mut texts: Receiver<String>) -> Result<u64, EchoError> {
        let mut count = 0;
        while texts.recv().await.map_err(|failure| EchoError::Cut(count, failure))?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    async fn who_am_i(&self, cx: &Context) -> Introduction {
        let caller = cx.caller();
        Introduction {
            caller: caller.name().to_owned(),
            caller_id: caller.id().to_string(),
            on_behalf_of: cx.on_behalf_of().map(|client| client.name().to_owned()),
            node: cx.node().to_owned(),
        }
    }

    async fn fail(&self, reason: String) -> Result<(), EchoError> {
        Err(EchoError::Asked(reason))
    }
}

//! A service is a trait and a struct. A client calls it by name, from any node.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use anyhow::Result;
use qmesh::prelude::*;

/// Says hello. The macro generates `GreeterServer` and `GreeterClient` from this trait.
#[qmesh::service(name = "hello.Greeter")]
pub trait Greeter {
    /// Returns a greeting and the number of greetings so far.
    async fn greet(&mut self, cx: &Context, name: String) -> Result<String, Rude>;
}

/// The error type of the service. Remote callers receive it as a typed value.
#[derive(Debug, PartialEq, thiserror::Error, Serialize, Deserialize)]
pub enum Rude {
    /// The name is empty.
    #[error("you did not say your name")]
    Nameless,
}

/// Counts its greetings.
#[derive(Debug, Default)]
pub struct Counting {
    greeted: u64,
}

impl Greeter for Counting {
    async fn greet(&mut self, cx: &Context, name: String) -> Result<String, Rude> {
        if name.is_empty() {
            return Err(Rude::Nameless);
        }
        self.greeted += 1;
        Ok(format!("hello {name}, number {} here, from {}", self.greeted, cx.node()))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    // Nodes with the same data directory share a certificate authority, and discover each other there.
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;

    let lobby = Node::builder("lobby")
        .identity(identity.clone())
        .serve(GreeterServer::new(Counting::default))
        .start()
        .await?;
    let guest = Node::builder("guest").identity(identity).start().await?;

    // A call waits until an endpoint has been discovered, so the nodes can start in any order.
    let greeter = guest.client::<GreeterClient>();
    for (name, answer) in [
        ("Ada", Ok("hello Ada, number 1 here, from lobby".to_owned())),
        ("Grace", Ok("hello Grace, number 2 here, from lobby".to_owned())),
        ("", Err(CallError::Service(Rude::Nameless))),
    ] {
        let got = greeter.greet(name).await;
        println!("greet({name:?}) -> {got:?}");
        assert_eq!(got, answer);
    }

    guest.shutdown().await;
    lobby.shutdown().await;
    Ok(())
}

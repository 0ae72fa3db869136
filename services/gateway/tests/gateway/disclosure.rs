//! No protocol shows the cause of a failure that a service has passed on.

use qmesh::{Reason, prelude::*};

use crate::{
    agreement::clients::{Clients, Protocol},
    fixture::{Fixture, open_gateway},
};

#[qmesh::service(name = "tests.Vault")]
trait Vault {
    async fn nest(&mut self, sample: i64) -> Result<bool, CallError<String>>;
    async fn cut(&self) -> Receiver<u32>;
}

struct Broken;

fn failure() -> Failure {
    Failure::new(Outcome::Unknown, Reason::Unavailable, "the role secret cannot log in")
}

impl Vault for Broken {
    async fn nest(&mut self, _sample: i64) -> Result<bool, CallError<String>> {
        Err(failure().into())
    }

    async fn cut(&self) -> Receiver<u32> {
        Receiver::from_stream(futures_util::stream::iter([Ok(1), Err(failure())]))
    }
}

#[tokio::test]
async fn a_cause_is_replaced_by_an_id_in_every_protocol() {
    let mesh = Fixture::start(open_gateway(), |node| node.serve(VaultServer::new(|| Broken))).await;
    let nested = mesh.post("/tests.Vault/Nest", r#"{"sample":1}"#).await;
    assert_eq!(nested.json()["error"]["Failed"]["outcome"], "Unknown", "the value keeps its shape");
    let graphql = mesh.post("/graphql", r#"{"query":"mutation { testsVault_nest(sample: 1) }"}"#).await;
    let cut = mesh.post("/tests.Vault/Cut", "{}").await;
    let mut errors = Vec::from([nested, graphql, cut].map(|response| String::from(response.text())));
    let mut clients = Box::pin(Clients::connect(mesh, open_gateway())).await;
    for protocol in Protocol::ALL.into_iter().filter(|it| ![Protocol::GraphQl, Protocol::Route].contains(it))
    {
        errors.push(clients.error_of(protocol, "tests.Vault", "Nest").await);
    }
    for error in errors {
        assert!(error.contains("(error id ") && !error.contains("secret"), "{error}");
    }
}

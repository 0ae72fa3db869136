//! No protocol shows the cause of a failure that a service has passed on.

use qmesh::{
    Cause, Code, Codec, NodeRef, Reason, Status,
    prelude::*,
    raw::{RawError, RawRequest},
    testing::Mesh,
};
use qmesh_services::mailbox::MailboxError;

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

#[qmesh::service(name = "tests.Relay")]
trait Relay {
    /// Fails with this code at the end of a chain of calls.
    async fn fail(&self, cx: &Context, code: u32, hops: u32) -> Result<bool, Status>;
    /// Passes on a deliberate status with `?`.
    async fn pass(&self, cx: &Context, code: u32) -> Result<bool, CallError<Status>>;
    async fn flatten(&self, cx: &Context) -> Result<bool, String>;
    async fn full(&self) -> Result<bool, Status>;
    async fn convert(&self) -> Result<bool, Status>;
    async fn replica(&self) -> Result<bool, qmesh_replicas::Error>;
    async fn store(&self) -> Result<bool, CallError<MailboxError>>;
}

impl Relay for Broken {
    async fn fail(&self, cx: &Context, code: u32, hops: u32) -> Result<bool, Status> {
        match hops {
            0 => Err(Status::new(Code::from_number(code).unwrap(), "a secret")),
            _ => cx.client::<RelayClient>().fail(code, hops - 1).await.map_err(Status::from_call),
        }
    }

    async fn pass(&self, cx: &Context, code: u32) -> Result<bool, CallError<Status>> {
        Ok(!cx.client::<RelayClient>().fail(code, 0).await?)
    }

    async fn flatten(&self, cx: &Context) -> Result<bool, String> {
        let result =
            self.fail(cx, Code::Unknown.number(), 1).await.map_err(|error| format!("no order: {error}"));
        tokio::task::yield_now().await;
        result
    }

    async fn full(&self) -> Result<bool, Status> {
        let error = MailboxError::Full("any limit of the node secret".to_owned());
        Err(Status::new(Code::ResourceExhausted, error.to_string()))
    }

    async fn convert(&self) -> Result<bool, Status> {
        Err(Status::from_call(failure()))
    }

    async fn replica(&self) -> Result<bool, qmesh_replicas::Error> {
        Err(failure().into())
    }

    async fn store(&self) -> Result<bool, CallError<MailboxError>> {
        Err(CallError::Service(MailboxError::Store("/secret".to_owned())))
    }
}

#[tokio::test]
async fn a_relayed_uncaught_error_is_withheld_and_a_declared_one_passes() {
    let mesh = Fixture::start(open_gateway(), |node| node.serve(RelayServer::new(|| Broken))).await;
    for (method, arguments, passes) in [
        ("Fail", r#"{"code":2,"hops":2}"#, false),
        ("Fail", r#"{"code":13,"hops":2}"#, false),
        ("Flatten", "{}", false),
        ("Replica", "{}", false),
        ("Full", "{}", false),
        ("Convert", "{}", false),
        ("Fail", r#"{"code":2,"hops":0}"#, true),
        ("Fail", r#"{"code":5,"hops":2}"#, true),
        ("Pass", r#"{"code":2}"#, true),
        ("Pass", r#"{"code":13}"#, true),
    ] {
        let response = mesh.post(&format!("/tests.Relay/{method}"), arguments).await;
        let shown = ["secret", "(error id "].map(|part| response.text().contains(part));
        assert_eq!(shown, [passes, !passes], "{response:?}");
        assert!(!format!("{response:?}").contains("qmesh-cause"));
    }
}

#[qmesh::service(name = "tests.Vault")]
trait OtherVault {
    async fn nest(&mut self, sample: String) -> bool;
}

#[tokio::test(start_paused = true)]
async fn marks_reach_another_node_beside_the_unchanged_message() {
    let mesh = Mesh::builder().nodes(2).furnish(|site, node| match site.number() {
        0 => node.serve(VaultServer::new(|| Broken)).serve(RelayServer::new(|| Broken)),
        _ => node,
    });
    let mesh = mesh.build().await;
    let node = NodeRef::from(&mesh.node(1));
    let nested = failure().to_string();
    for (service, method, arguments, cause, text) in [
        ("tests.Vault", "nest", r#"{"sample":1}"#, Cause::Internal, &*nested),
        ("tests.Relay", "store", "{}", Cause::Store, "outcome unknown: the store failed: /secret"),
    ] {
        let request =
            RawRequest { method: method.into(), arguments: arguments.into(), ..RawRequest::default() };
        match node.raw_client(service, Codec::Json).call(request).await {
            Err(RawError::Service(mut own)) => {
                assert_eq!((own.take_cause(), &*own.text), (Some(cause), text))
            }
            other => panic!("{method}: {other:?}"),
        }
    }
    let mismatch = mesh.client::<OtherVaultClient>(1).nest("a").await.unwrap_err();
    assert_eq!(mismatch.marked_cause(), Some(Cause::Public));
}

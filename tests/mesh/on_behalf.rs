//! Typed clients call on behalf of a client in the same way on the service's node and on another.

use qmesh::{
    Caller, Codec, Identity, Reason, Receiver,
    policy::{Change, Policy},
    prelude::*,
    server::Decision,
    testing::{MemoryStore, Mesh},
};
use qmesh_test_support::size;
use qmesh_tests::{millis, secs};
use tokio::time::sleep;

#[qmesh::service(name = "tests.Desk")]
trait Desk {
    /// Returns the number of visits so far.
    async fn visit(&mut self, cx: &Context) -> usize;
    async fn exchange(&mut self, cx: &Context, items: Receiver<u8>) -> Receiver<u8>;
    #[oneway]
    async fn knock(&mut self, cx: &Context);
    async fn take_visits(&mut self) -> Vec<String>;
    async fn defer(&mut self, cx: &Context);
    async fn call_itself(&mut self, cx: &Context) -> Result<usize, Failure>;
}

#[qmesh::service(name = "tests.Deputy")]
trait Deputy {
    async fn on_behalf_of(&self, cx: &Context) -> bool;
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Visits(Vec<String>);

impl Desk for Visits {
    async fn visit(&mut self, cx: &Context) -> usize {
        self.0.push(format!("{} for {}", cx.caller(), cx.on_behalf_of().map_or("itself", Caller::name)));
        self.0.len()
    }

    async fn exchange(&mut self, cx: &Context, items: Receiver<u8>) -> Receiver<u8> {
        self.visit(cx).await;
        Receiver::of(items.collect().await.unwrap())
    }

    async fn knock(&mut self, cx: &Context) {
        self.visit(cx).await;
    }

    async fn take_visits(&mut self) -> Vec<String> {
        std::mem::take(&mut self.0)
    }

    async fn defer(&mut self, cx: &Context) {
        cx.client::<DeskClient>().on_behalf_of(&client("ada")).visit().after_commit(cx);
    }

    async fn call_itself(&mut self, cx: &Context) -> Result<usize, Failure> {
        cx.client::<DeskClient>().on_behalf_of(&client("ada")).visit().await
    }
}

impl Deputy for Visits {
    async fn on_behalf_of(&self, cx: &Context) -> bool {
        cx.on_behalf_of().is_some()
    }
}

fn client(name: &str) -> Caller {
    Caller::outside(name).unwrap()
}

/// The first of two nodes serves everyone but `eve`.
async fn start() -> Mesh {
    let mesh = Mesh::builder().nodes(2).furnish(|site, node| {
        if site.number() != 0 {
            return node;
        }
        let desk = DeskServer::new(Visits::default)
            .authorize(|caller, _, _| if caller.name() == "eve" { Decision::Deny } else { Decision::Allow });
        let stored = DeskServer::per_key(|_| Visits::default()).named("tests.Stored");
        node.serve(desk).serve(stored.durable(MemoryStore::new()))
    });
    mesh.build().await
}

async fn apply(mesh: &Mesh, file: &str) {
    mesh.node(0).change_policy(mesh.authority(), &Change::Apply(Policy::parse(file).unwrap())).await.unwrap();
    sleep(secs(1)).await;
}

/// Each way to derive a client, before and after `on_behalf_of`.
async fn derived(mesh: &Mesh, node: usize, caller: &Caller) -> Vec<DeskClient> {
    let (own, host) = (mesh.client::<DeskClient>(node), mesh.node(0));
    let derive = |it: &DeskClient| {
        [it.clone(), it.pinned(), it.by_key("k"), it.at(host.name()), it.with_codec(Codec::Json)]
    };
    let mut all = Vec::from(derive(&own.on_behalf_of(caller)));
    all.extend(derive(&own).map(|it| it.on_behalf_of(caller)));
    all.extend(own.on_behalf_of(caller).each(std::future::ready).await.into_iter().map(|it| it.answer));
    all.push(own.remote().await.unwrap().client(&mesh.node(node)).on_behalf_of(caller));
    all
}

async fn call_all_shapes(desk: &DeskClient) -> [Result<(), Reason>; 4] {
    let results = [
        desk.visit().await.map(drop),
        desk.exchange(Receiver::of([1])).await.map(drop),
        desk.knock().await,
        desk.knock().try_send(),
    ];
    sleep(secs(1)).await;
    results.map(|result| result.map_err(|failure| failure.reason()))
}

#[tokio::test(start_paused = true)]
async fn every_call_of_every_derived_client_names_the_node_and_the_client() {
    let mesh = start().await;
    for node in 0..2 {
        let (own, name) = (mesh.client::<DeskClient>(node), mesh.node(node).name().to_owned());
        for (way, desk) in derived(&mesh, node, &client("ada")).await.iter().enumerate() {
            assert_eq!(call_all_shapes(desk).await, [Ok(()); 4], "{name}, way {way}");
            assert_eq!(
                own.take_visits().await.unwrap(),
                vec![format!("node/{name} for ada"); 4],
                "way {way}"
            );
        }
        own.visit().await.unwrap();
        assert_eq!(own.take_visits().await.unwrap(), [format!("node/{name} for itself")]);
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_runs_for_a_denied_client_or_for_a_node() {
    let mesh = start().await;
    let other_node = Identity::issued_by(mesh.authority()).credentials("ada").unwrap().peer_identity();
    for caller in [client("eve"), other_node.into()] {
        for node in 0..2 {
            for desk in derived(&mesh, node, &caller).await {
                assert_eq!(
                    call_all_shapes(&desk).await[..2],
                    [Err(Reason::Refused); 2],
                    "{caller} at {node}"
                );
            }
        }
    }
    assert!(mesh.client::<DeskClient>(0).take_visits().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_denied_node_gains_nothing_from_its_client() {
    let mesh = start().await;
    apply(&mesh, "[[deny]]\ncallers = ['node/*']\ncalls = ['tests.Desk/visit']").await;
    for node in 0..2 {
        let refused = mesh.client::<DeskClient>(node).on_behalf_of(&client("ada")).visit().await;
        assert_eq!(refused.unwrap_err().reason(), Reason::Refused);
    }
}

#[tokio::test(start_paused = true)]
async fn rate_limits_and_idempotency_keys_follow_the_client_across_nodes() {
    let mesh = start().await;
    let limit =
        "[[limit]]\ncallers = ['client/*']\ncalls = ['tests.Desk/*']\nper_instance = '5/24h'\nburst = 1";
    apply(&mesh, limit).await;
    let visits = [(0, "ada", true, 1), (1, "ada", false, 1), (1, "bob", true, 2), (0, "bob", false, 2)];
    for (node, name, is_admitted, _) in visits {
        let visit = mesh.client::<DeskClient>(node).on_behalf_of(&client(name)).visit().retries(0).await;
        assert_eq!(visit.is_ok(), is_admitted, "{name} at {node}: {visit:?}");
    }
    for (node, name, _, number) in visits {
        let stored = mesh.node(node).client_named::<DeskClient>("tests.Stored").by_key("k");
        assert_eq!(stored.on_behalf_of(&client(name)).visit().idempotency_key("once").await.unwrap(), number);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reference_an_outbox_call_and_a_deadlock_are_refused() {
    let mesh = start().await;
    let desk = mesh.client::<DeskClient>(1);
    assert_eq!(desk.on_behalf_of(&client("ada")).remote().await.unwrap_err().reason(), Reason::BadArguments);
    let deferred = mesh.node(1).client_named::<DeskClient>("tests.Stored").by_key("k").defer().await;
    assert!(deferred.as_ref().is_err_and(|it| it.detail().contains("on behalf")), "{deferred:?}");
    let nested = desk.call_itself().await;
    assert!(
        matches!(&nested, Err(CallError::Service(it)) if it.reason() == Reason::TooManyHops),
        "{nested:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn more_clients_than_a_session_has_channels_lose_no_send() {
    let mesh = start().await;
    let desk = mesh.client::<DeskClient>(1);
    let clients = size::of(100, 4200);
    for number in 0..clients {
        desk.on_behalf_of(&client(&format!("c{number}"))).knock().await.unwrap();
        sleep(millis(1)).await;
    }
    sleep(secs(1)).await;
    assert_eq!(desk.take_visits().await.unwrap().len(), clients);
}

#[tokio::test(start_paused = true)]
async fn a_contract_keeps_its_own_method_of_that_name() {
    let deputy = DeputyClient::local(DeputyServer::new(Visits::default)).await.unwrap();
    assert!(!deputy.on_behalf_of().await.unwrap());
    assert!(ServiceClient::on_behalf_of(&deputy, &client("ada")).on_behalf_of().await.unwrap());
}

size::also_in_full!(more_clients_than_a_session_has_channels_lose_no_send);

//! A new field breaks no older peer, in any codec and in both directions.
//!
//! The services echo their input, so each value is decoded twice: by the service as an argument or an item,
//! and by the caller as a response, an error or an item.

use qmesh::{Status, prelude::*};
use qmesh_tests::TestMesh;

use super::{CODECS, SERDE_CODECS, cbor::CBOR};

/// Defines one version of the Rust contract and of the Protobuf contract, and their services.
macro_rules! version {
    ($protos:literal) => {
        use super::{CBOR, Context, Node, Receiver, Status, TestMesh};

        qmesh::include_protos!($protos);
        pub(super) use self::tests::orders::*;

        #[qmesh::service(name = "tests.Store")]
        pub(super) trait Store {
            async fn echo(&self, item: Item, fails: bool) -> Result<Item, Item>;
            async fn echo_all(&self, items: Receiver<Item>) -> Receiver<Item>;
        }

        struct Echo;

        impl Store for Echo {
            async fn echo(&self, item: Item, fails: bool) -> Result<Item, Item> {
                if fails { Err(item) } else { Ok(item) }
            }

            async fn echo_all(&self, items: Receiver<Item>) -> Receiver<Item> {
                items
            }
        }

        impl Orders for Echo {
            async fn echo(&mut self, _: &Context, order: Order) -> Result<Order, Status> {
                Ok(order)
            }

            async fn echo_all(
                &mut self,
                _: &Context,
                all: Receiver<Order>,
            ) -> Result<Receiver<Order>, Status> {
                Ok(all)
            }

            async fn relabel(&mut self, _: &Context, label: Label) -> Result<Label, Status> {
                Ok(label)
            }
        }

        /// Starts a node that serves this version (the host), and a node that only calls (the guest).
        pub(super) async fn host_and_guest() -> [Node; 2] {
            let (store, orders) = (StoreServer::new(|| Echo), OrdersServer::new(|| Echo));
            TestMesh::new()
                .host_and_guest(|host| host.serve(store.codec(CBOR)).serve(orders.codec(CBOR)))
                .await
        }
    };
}

mod old {
    version!("old_orders");

    #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    pub(super) struct Item {
        pub(super) name: String,
        pub(super) parts: Vec<Self>,
    }
}

mod new {
    version!("new_orders");

    #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
    pub(super) struct Item {
        #[serde(default)]
        pub(super) sizes: Vec<u8>,
        pub(super) name: String,
        pub(super) colour: Option<String>,
        pub(super) parts: Vec<Self>,
    }
}

/// Sends a value in each shape of call, and checks what comes back.
macro_rules! assert_store_returns {
    ($store:expr, $sent:expr, $expected:expr) => {
        for codec in SERDE_CODECS {
            let store = $store.with_codec(codec);
            assert_eq!(store.echo($sent.clone(), false).await, Ok($expected.clone()), "{codec:?}");
            assert_eq!(
                store.echo($sent.clone(), true).await,
                Err(CallError::Service($expected.clone())),
                "{codec:?}"
            );
            let items = store.echo_all(Receiver::of([$sent.clone(), $sent.clone()])).await.unwrap();
            assert_eq!(items.collect().await, Ok(vec![$expected.clone(), $expected.clone()]), "{codec:?}");
        }
    };
}

/// As `assert_store_returns`, for the contract in Protobuf.
macro_rules! assert_orders_return {
    ($orders:expr, $sent:expr, $expected:expr) => {
        for codec in CODECS {
            let orders = $orders.with_codec(codec);
            assert_eq!(orders.echo($sent.clone()).await, Ok($expected.clone()), "{codec:?}");
            let items = orders.echo_all(Receiver::of([$sent.clone(), $sent.clone()])).await.unwrap();
            assert_eq!(items.collect().await, Ok(vec![$expected.clone(), $expected.clone()]), "{codec:?}");
        }
    };
}

/// An item with all new fields, and that item without them.
fn new_item() -> (new::Item, new::Item) {
    let plain = |name: &str, parts| new::Item { name: name.into(), parts, ..new::Item::default() };
    let full =
        |name, parts| new::Item { sizes: vec![1, 200], colour: Some("red".into()), ..plain(name, parts) };
    (full("bike", vec![full("bell", vec![])]), plain("bike", vec![plain("bell", vec![])]))
}

fn old_item() -> old::Item {
    old::Item { name: "bike".into(), parts: vec![old::Item { name: "bell".into(), parts: vec![] }] }
}

/// Returns an order that sets every new field, and that order as an old peer returns it. An enum value that
/// the old peer does not know, here `State::Held`, is preserved as a number.
fn new_order() -> (new::Order, new::Order) {
    let line = |count| new::order::Line { item: "pear".into(), count };
    let preserved = new::Order {
        id: u64::MAX,
        lines: vec![line(0)],
        state: new::order::State::Held.into(),
        ..new::Order::default()
    };
    let full = new::Order {
        lines: vec![line(3)],
        gifts: [("ada".into(), line(1))].into(),
        payment: Some(new::order::Payment::Voucher(line(2))),
        signature: vec![1, 2, 255].into(),
        ..preserved.clone()
    };
    (full, preserved)
}

#[tokio::test(start_paused = true)]
async fn a_new_caller_calls_an_old_service() {
    let nodes = old::host_and_guest().await;
    let ((item, preserved_item), (order, preserved_order)) = (new_item(), new_order());
    assert_store_returns!(nodes[1].client::<new::StoreClient>(), item, preserved_item);
    assert_orders_return!(nodes[1].client::<new::OrdersClient>(), order, preserved_order);
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn an_old_caller_calls_a_new_service() {
    let nodes = new::host_and_guest().await;
    let item = old_item();
    assert_store_returns!(nodes[1].client::<old::StoreClient>(), item, item);
    let order = old::Order {
        id: u64::MAX,
        lines: vec![old::order::Line { item: "pear".into() }],
        state: old::order::State::Open.into(),
        payment: Some(old::order::Payment::Card("1234".into())),
    };
    assert_orders_return!(nodes[1].client::<old::OrdersClient>(), order, order);
    TestMesh::shut_down(nodes).await;
}

/// Decodes directly instead of making a call. An echo from the new service would have only defaults in its
/// new fields, and Protobuf omits defaults.
#[test]
fn an_old_caller_reads_responses_whose_new_fields_are_set() {
    for codec in SERDE_CODECS {
        assert_eq!(
            codec.decode::<old::Item>(&codec.encode(&new_item().0).unwrap()).unwrap(),
            old_item(),
            "{codec:?}"
        );
    }
    let lines = vec![old::order::Line { item: "pear".into() }];
    let expected = old::Order { id: u64::MAX, lines, state: 2, payment: None };
    for codec in CODECS {
        assert_eq!(
            codec.decode::<old::Order>(&codec.encode(&new_order().0).unwrap()).unwrap(),
            expected,
            "{codec:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_speaks_protobuf_by_default_so_a_field_may_be_renamed() {
    let nodes = old::host_and_guest().await;
    let (orders, label) = (nodes[1].client::<new::OrdersClient>(), new::Label { caption: "gift".into() });
    assert_eq!(orders.relabel(label.clone()).await, Ok(label.clone()));
    assert_eq!(orders.with_codec(qmesh::Codec::Exact).relabel(label).await, Ok(new::Label::default()));
    TestMesh::shut_down(nodes).await;
}

//! A program adds a codec of its own.

use bytes::Bytes;
use qmesh::{
    Codec, NodeBuilder, Reason,
    prelude::*,
    raw::{RawBody, RawError, RawRequest},
};
use qmesh_tests::{TestMesh, secs, watch};

use super::cbor::{CBOR, DECODED};

#[qmesh::service(name = "tests.Tally")]
trait Tally {
    async fn add(&mut self, one: u64, other: u64) -> Result<u64, String>;
    #[oneway]
    async fn reset(&mut self, to: u64);
    async fn total(&self) -> u64;
    async fn sum(&self, first: u64, numbers: Receiver<u64>) -> u64;
    async fn count(&self, to: u64) -> Receiver<u64>;
    async fn echo(&self, chunks: Receiver<Bytes>) -> Receiver<Bytes>;
}

#[derive(Default)]
struct Total(u64);

impl Tally for Total {
    async fn add(&mut self, one: u64, other: u64) -> Result<u64, String> {
        self.0 += one.checked_add(other).ok_or("too much")?;
        Ok(self.0)
    }

    async fn reset(&mut self, to: u64) {
        self.0 = to;
    }

    async fn total(&self) -> u64 {
        self.0
    }

    async fn sum(&self, first: u64, numbers: Receiver<u64>) -> u64 {
        first + numbers.collect().await.unwrap().iter().sum::<u64>()
    }

    async fn count(&self, to: u64) -> Receiver<u64> {
        Receiver::of(0..to)
    }

    async fn echo(&self, chunks: Receiver<Bytes>) -> Receiver<Bytes> {
        chunks
    }
}

fn with_cbor(node: NodeBuilder) -> NodeBuilder {
    node.serve(TallyServer::new(Total::default).codec(CBOR))
}

#[tokio::test(start_paused = true)]
async fn calls_of_all_shapes_use_the_codec() {
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let nodes = TestMesh::new().host_and_guest(with_cbor).await;
    let default_client = nodes[1].client::<TallyClient>();
    let tally = default_client.with_codec(CBOR).pinned();

    assert_eq!(tally.add(1, 2).await, Ok(3));
    assert_eq!(tally.add(u64::MAX, 1).await, Err(CallError::Service("too much".to_owned())));
    assert_eq!(DECODED.take(), 4, "the arguments twice, a response and an error");

    tally.reset(40).await.unwrap();
    assert_eq!(tally.total().await, Ok(40));
    assert_eq!(DECODED.take(), 3);

    assert_eq!(tally.sum(1, Receiver::of([2, 3, 4])).await, Ok(10));
    assert_eq!(DECODED.take(), 5);

    assert_eq!(tally.count(3).await.unwrap().collect().await.unwrap(), [0, 1, 2]);
    assert_eq!(DECODED.take(), 4);

    // MessagePack would pass on bytes of this size without encoding. A custom codec must still decode them.
    let chunks = [Bytes::new(), Bytes::from(vec![7; 100_000])];
    assert_eq!(tally.echo(Receiver::of(chunks.clone())).await.unwrap().collect().await.unwrap(), chunks);
    assert_eq!(DECODED.take(), 5);

    assert_eq!(default_client.total().await, Ok(40));
    assert_eq!(DECODED.take(), 0, "the other client of the node keeps its codec");
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_refuses_a_codec_that_it_lacks() {
    let mesh = TestMesh::new();
    let [host, guest] = mesh.host_and_guest(|host| host.serve(TallyServer::new(Total::default))).await;
    // Another node of the process has the codec.
    let other = with_cbor(mesh.node("other")).start().await.unwrap();
    let nodes = [host, guest, other];
    watch::converged(&nodes, secs(10)).await;
    let default_client = nodes[1].client::<TallyClient>();
    assert_eq!(default_client.at("other").with_codec(CBOR).total().await, Ok(0));

    for (codec, advice) in [(CBOR, "not `cbor`; `Server::codec` adds"), (Codec::Protobuf, "")] {
        let tally = default_client.at("node-0").with_codec(codec);
        let failures =
            [tally.total().await.unwrap_err(), tally.echo(Receiver::of([Bytes::new()])).await.unwrap_err()];
        for failure in failures {
            assert_eq!(failure.reason(), Reason::UnknownCodec, "{failure}");
            assert_ne!(failure.outcome(), Outcome::Unknown);
            let detail = failure.detail();
            assert!(detail.contains("tests.Tally speaks msgpack, json, msgpack-exact"), "{detail}");
            assert!(detail.contains(advice) && detail.contains(codec.name()), "{detail}");
        }
    }
    let failure = default_client.at("node-0").with_codec(CBOR).reset(1).await.unwrap_err();
    assert_eq!(failure.reason(), Reason::UnknownCodec, "{failure}");
    assert_eq!(default_client.at("node-0").total().await, Ok(0));
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn raw_arguments_are_decoded_by_the_codec_and_invalid_ones_run_no_handler() {
    let (nodes, clients) = super::raw::host_and_guest(with_cbor).await;
    for (clients, total) in clients.iter().zip([3, 6]) {
        let call = async |codec, method: &str, arguments: Vec<u8>| {
            let raw = clients.of("tests.Tally", codec);
            raw.call(RawRequest {
                method: method.into(),
                arguments: arguments.into(),
                ..RawRequest::default()
            })
            .await
        };
        let nested = [vec![0x81; 100_000], vec![0]].concat();
        for (codec, method, arguments, reason) in [
            (CBOR, "add", vec![], Reason::BadArguments),
            (CBOR, "add", vec![0x82, 1], Reason::BadArguments),
            (CBOR, "add", nested, Reason::BadArguments),
            (Codec::Protobuf, "total", vec![], Reason::UnknownCodec),
        ] {
            let Err(RawError::Failed(failure)) = call(codec, method, arguments).await else {
                panic!("the call did not fail")
            };
            assert_eq!(failure.reason(), reason, "{failure}");
            assert_ne!(failure.outcome(), Outcome::Unknown);
        }
        // The array [1, 2].
        let response = call(CBOR, "add", vec![0x82, 1, 2]).await.unwrap();
        assert!(matches!(&response.body, RawBody::Value(value) if value[..] == [total]), "{response:?}");
    }
    TestMesh::shut_down(nodes).await;
}

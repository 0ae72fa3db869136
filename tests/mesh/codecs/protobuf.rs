//! Contracts from `.proto` files: tests/proto/shapes.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use proptest::prelude::{any, proptest};
use prost_reflect::{DescriptorPool, DynamicMessage};
use qmesh::{
    CallError, Code, Codec, Context, Node, Outcome, Reason, Receiver, ServiceClient, Status,
    description::Description,
    raw::{RawBody, RawError, RawRequest},
};
use qmesh_tests::TestMesh;
use serde_json::json;

use self::generated::{
    google::protobuf::{self as known, Empty, Timestamp},
    tests::{
        common::Money,
        depot::{
            self, Depot, DepotClient, DepotContract, DepotServer, Parcel,
            parcel::{Address, Destination, Size},
        },
    },
};
use super::{CODECS, cbor::CBOR};

mod generated {
    qmesh::include_protos!("shapes");
}

#[derive(Default)]
struct DepotService(Vec<Parcel>);

impl Depot for DepotService {
    async fn store(&mut self, _: &Context, parcel: Parcel) -> Result<Parcel, Status> {
        if parcel.id == 0 {
            return Err(Status::new(Code::InvalidArgument, "no id"));
        }
        self.0.push(parcel.clone());
        Ok(parcel)
    }

    async fn list(&self, _: &Context, _: Empty) -> Result<Receiver<Parcel>, Status> {
        if self.0.is_empty() {
            return Err(Status::new(Code::NotFound, "no parcels"));
        }
        Ok(Receiver::of(self.0.clone()))
    }

    async fn total(&self, _: &Context, parcels: Receiver<Parcel>) -> Result<Money, Status> {
        let values = parcels.collect().await.unwrap().into_iter().filter_map(|parcel| parcel.value);
        Ok(Money { cents: values.map(|value| value.cents).sum(), currency: "EUR".into() })
    }

    async fn r#move(
        &self,
        _: &Context,
        parcels: Receiver<Parcel>,
    ) -> Result<Receiver<depot::Status>, Status> {
        Ok(parcels.map(|parcel| depot::Status { moved: parcel.id }))
    }
}

/// Starts a serving node (the host), and a node that only calls (the guest).
async fn host_and_guest() -> [Node; 2] {
    TestMesh::new()
        .host_and_guest(|host| host.serve(DepotServer::new(DepotService::default).codec(CBOR)))
        .await
}

/// A parcel with a field of each kind.
fn parcel() -> Parcel {
    let home = Address { street: "Elm".into() };
    let note = known::Value { kind: Some(known::value::Kind::BoolValue(true)) };
    Parcel {
        id: u64::MAX,
        r#type: "box".into(),
        content: vec![9; 2000].into(),
        size: Size::Large.into(),
        weight: Some(0.0),
        stops: vec![1, 2],
        addresses: [(-5, home.clone())].into(),
        destination: Some(Destination::Home(home)),
        inner: Some(Box::new(Parcel {
            destination: Some(Destination::Counter(Empty {})),
            ..Parcel::default()
        })),
        value: Some(Money { cents: -250, currency: "EUR".into() }),
        sent: Some((SystemTime::UNIX_EPOCH + Duration::from_millis(1500)).into()),
        keep: Some(Duration::from_secs(60).try_into().unwrap()),
        notes: Some(known::Struct { fields: [("dry".into(), note)].into() }),
        sender: Some(known::StringValue::default()),
        extra: Some(known::Any { type_url: "x/tests.depot.Status".into(), value: vec![8, 1].into() }),
        ..Parcel::default()
    }
}

#[tokio::test(start_paused = true)]
async fn all_shapes_and_fields_work_in_each_codec() {
    for codec in CODECS {
        let nodes = host_and_guest().await;
        let depot = nodes[1].client::<DepotClient>().with_codec(codec);
        let error = |code, text| CallError::Service(Status::new(code, text));
        assert_eq!(depot.list(Empty {}).await.unwrap_err(), error(Code::NotFound, "no parcels"), "{codec:?}");
        assert_eq!(
            depot.store(Parcel::default()).await,
            Err(error(Code::InvalidArgument, "no id")),
            "{codec:?}"
        );
        assert_eq!(depot.store(parcel()).await, Ok(parcel()), "{codec:?}");
        assert_eq!(depot.list(Empty {}).await.unwrap().collect().await, Ok(vec![parcel()]), "{codec:?}");

        // The default parcel encodes to zero bytes in Protobuf.
        let parcels = || Receiver::of([parcel(), Parcel::default(), parcel()]);
        assert_eq!(depot.total(parcels()).await.unwrap().cents, -500, "{codec:?}");
        let moved = depot.r#move(parcels()).await.unwrap().map(|status| status.moved).collect().await;
        assert_eq!(moved, Ok(vec![u64::MAX, 0, u64::MAX]), "{codec:?}");
        TestMesh::shut_down(nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn raw_arguments_and_responses_are_plain_protobuf_messages() {
    let (nodes, clients) =
        super::raw::host_and_guest(|host| host.serve(DepotServer::new(DepotService::default))).await;
    for clients in &clients {
        let raw = clients.of("tests.depot.Depot", Codec::Protobuf);
        let request = |method: &str, arguments: &'static [u8]| RawRequest {
            method: method.into(),
            arguments: Bytes::from_static(arguments),
            ..RawRequest::default()
        };
        // id = 150, type = "a"
        let response = raw.call(request("store", b"\x08\x96\x01\x12\x01a")).await.unwrap();
        assert!(
            matches!(&response.body, RawBody::Value(value) if value == &b"\x08\x96\x01\x12\x01a"[..]),
            "{response:?}"
        );

        // value = { cents = 2 }, twice
        let upload = Some(Receiver::of([b"\x62\x02\x08\x04"; 2].map(|parcel| Bytes::from_static(parcel))));
        let response = raw.call(RawRequest { upload, ..request("total", b"") }).await.unwrap();
        assert!(
            matches!(&response.body, RawBody::Value(value) if value == &b"\x08\x08\x12\x03EUR"[..]),
            "{response:?}"
        );

        let Err(RawError::Service(service_error)) = raw.call(request("store", b"")).await else {
            panic!("no error")
        };
        assert_eq!(
            (&service_error.value[..], service_error.code),
            (&b"\x08\x03\x12\x05no id"[..], Some(Code::InvalidArgument))
        );

        for wrong in [&b"\x08"[..], b"\x12\x05a", b"\x12\x01\xff", b"\x0a\x00"] {
            let Err(RawError::Failed(failure)) = raw.call(request("store", wrong)).await else {
                panic!("the call did not fail")
            };
            assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotExecuted, Reason::BadArguments));
        }
    }
    TestMesh::shut_down(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_dynamic_call_in_json_may_omit_default_fields() {
    let nodes = host_and_guest().await;
    let depot = nodes[1].dynamic("tests.depot.Depot");
    let request = json!({"request": {"id": 7, "type": "box", "destination": {"locker_number": 3}}});
    let response = depot.call("Store", &request).await.unwrap();
    assert_eq!((&response["type"], &response["destination"]), (&json!("box"), &json!({"locker_number": 3})));

    // An unknown oneof variant is skipped, but an invalid value of a known variant is an error.
    let wrong = json!({"request": {"id": 7, "destination": {"locker_number": "three"}}});
    let error = depot.call("Store", &wrong).await.unwrap_err();
    assert_eq!(error.failure().map(qmesh::Failure::reason), Some(Reason::BadArguments), "{error}");
    for (request, expected) in [
        (json!({"ID": 7}), "request.ID: unknown field"),
        (json!({"destination": {"lockerNumber": 3}}), "request.destination.lockerNumber: unknown field"),
    ] {
        let error = depot.call("Store", &json!({"request": request})).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    TestMesh::shut_down(nodes).await;
}

#[test]
fn options_and_the_build_script_decide_how_methods_run() {
    let method_flags = |description: Description| -> Vec<_> {
        let methods = description.methods.iter();
        methods
            .map(|method| format!("{} {} {}", method.signature, method.exclusive, method.idempotent))
            .collect()
    };
    let expected = [
        "store(request: Parcel) -> Result<Parcel,Status> true true",
        "list(request: Empty) -> Result<Receiver<Parcel>,Status> false false",
        "total(requests: Receiver<Parcel>) -> Result<Money,Status> false false",
        "move(requests: Receiver<Parcel>) -> Result<Receiver<Status>,Status> false false",
    ];
    assert_eq!(method_flags(Description::of::<DepotContract>()), expected);
    let expected = [
        "look(request: Context) -> Result<Context,Status> false true",
        "ring(request: Context) -> Result<Context,Status> true false",
    ];
    assert_eq!(method_flags(Description::of::<generated::TillContract>()), expected);
    assert_eq!(generated::Context::default().count(), 7);
}

#[test]
fn the_description_has_comments_and_descriptors_that_read_the_messages() {
    let description = Description::of::<DepotContract>();
    assert_eq!(description.methods[0].docs, "Keeps a parcel, and returns it.");
    assert!(description.docs.starts_with("Keeps parcels."), "{}", description.docs);

    let origin = description.protobuf.unwrap();
    let pool = DescriptorPool::decode(&origin.files[..]).unwrap();
    assert!(pool.get_file_by_name("bare.proto").is_none());
    let store = pool.get_service_by_name(&origin.service).unwrap().methods().next().unwrap();
    let audience = pool.get_extension_by_name("tests.depot.audience").unwrap();
    assert_eq!(store.options().get_extension(&audience).as_str(), Some("carriers"));
    assert!(store.parent_file().file_descriptor_proto().source_code_info.is_some());

    let bytes = Codec::Protobuf.encode(&parcel()).unwrap();
    let read = DynamicMessage::decode(store.input(), &bytes[..]).unwrap();
    assert_eq!(read.unknown_fields().count(), 0);
    assert_eq!(read.get_field_by_name("id").unwrap().as_u64(), Some(u64::MAX));
    assert_eq!(read.get_field_by_name("type").unwrap().as_str(), Some("box"));
}

#[test]
fn timestamps_and_durations_convert_to_standard_library_types() {
    let before = SystemTime::UNIX_EPOCH - Duration::from_millis(1500);
    assert_eq!(Timestamp::from(before), Timestamp { seconds: -2, nanos: 500_000_000 });
    assert_eq!(SystemTime::try_from(Timestamp::from(before)), Ok(before));
    assert!(SystemTime::try_from(Timestamp { seconds: 0, nanos: -1 }).is_err());
    assert_eq!(Duration::try_from(known::Duration { seconds: 1, nanos: 5 }), Ok(Duration::new(1, 5)));
    assert!(Duration::try_from(known::Duration { seconds: -1, nanos: 0 }).is_err());
    assert!(known::Duration::try_from(Duration::MAX).is_err());
}

#[test]
fn the_codec_refuses_other_types_and_endless_nesting() {
    for error in [
        Codec::Protobuf.encode(&7).unwrap_err().to_string(),
        Codec::Protobuf.decode::<u8>(&[7]).unwrap_err().to_string(),
    ] {
        assert!(error.contains("only the messages of .proto files"), "{error}");
    }
    let nested = |levels| {
        let parcel = (0..levels)
            .fold(Parcel::default(), |inner, _| Parcel { inner: Some(Box::new(inner)), ..Parcel::default() });
        Codec::Protobuf.decode::<Parcel>(&Codec::Protobuf.encode(&parcel).unwrap())
    };
    assert!(nested(100).is_ok());
    assert!(nested(101).unwrap_err().to_string().contains("recursion limit"));
}

proptest! {
    #[test]
    fn damaged_messages_cause_no_panic(position: usize, byte: u8, cut in any::<Option<usize>>()) {
        let parcel = Parcel { content: Bytes::new(), ..parcel() };
        for codec in CODECS {
            let mut bytes = codec.encode(&parcel).unwrap();
            let length = bytes.len();
            bytes[position % length] = byte;
            bytes.truncate(cut.map_or(length, |cut| cut % length));
            drop(codec.decode::<Parcel>(&bytes));
        }
    }
}

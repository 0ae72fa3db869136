//! Tests frames and values against the documented vectors, and against malformed input.

use data_encoding::HEXLOWER;
use qmesh::{Code, Failure, description::Description};
use qmesh_schema::{Contract, Format, Lock, Part, cbor_to_json};

use super::{super::value, *};
use crate::dispatch::status::Status;

#[qmesh::service(name = "test.Vectors")]
trait Vectors {
    async fn item(&self) -> (i32, f64, String, bool, (), Bytes, u64, u64, i64, u128);
}

const SESSION: SessionId = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];

fn bytes(hex: &str) -> Bytes {
    HEXLOWER.decode(hex.replace(' ', "").as_bytes()).unwrap().into()
}

fn vector(name: &str) -> Bytes {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/protocol/browser.md");
    let page = std::fs::read_to_string(page).unwrap();
    let row = page.lines().find(|line| line.starts_with(&format!("| {name} | `"))).unwrap();
    bytes(row.rsplit('`').nth(1).unwrap())
}

#[test]
fn client_frames_decode_as_documented() {
    let first = Hello { token: Some("secret".to_owned()), session: None, attempt: 1, received: 0 };
    assert!(!format!("{first:?}").contains("secret"));
    assert_eq!(Hello::decode(&vector("hello")), Ok(first));
    let again = Hello { token: None, session: Some(SESSION), attempt: 2, received: 300 };
    assert_eq!(Hello::decode(&vector("hello again")), Ok(again));
    let call = Call {
        id: 1,
        service: "shop.Cart".to_owned(),
        method: "addItem".to_owned(),
        upload: false,
        credit: 262_144,
        timeout: Some(Duration::from_secs(2)),
        key: Some("ada".to_owned()),
        traceparent: None,
        metadata: vec![("request".to_owned(), "7f".to_owned())],
        arguments: bytes("a1 646974656d c24107"),
    };
    for (name, frame) in [
        ("ping", Incoming::Ping),
        ("ack", Incoming::Ack { received: 1 << 32 }),
        ("call", Incoming::Call(Box::new(call))),
        ("cancel", Incoming::Cancel { id: 1 }),
        ("credit", Incoming::Credit { id: 1, bytes: 131_072 }),
        ("item", Incoming::Item { id: 1, value: vector("item").slice(2..) }),
        ("end", Incoming::End { id: 1 }),
    ] {
        assert_eq!(Incoming::decode(&vector(name)), Ok(frame));
    }
    let json = r#"[-25,1.5,"é",true,null,"AP8=",0,18446744073709551615,-9223372036854775808,"18446744073709551616"]"#;
    assert_eq!(cbor_to_json(&vector("item")[2..]).unwrap(), json);
}

#[test]
fn gateway_frames_encode_as_documented() {
    let welcome = Welcome {
        session: SESSION,
        received: 7,
        calls_max: 100,
        frame_bytes_max: 4 << 20,
        ping_interval: Duration::from_secs(15),
        parked_max: Duration::from_secs(60),
    };
    let contract = Contract::new(Description::of::<VectorsContract>(), &Lock::default()).unwrap();
    let item =
        r#"[-25,1.5,"é",true,null,[0,255],0,18446744073709551615,-9223372036854775808,18446744073709551616]"#;
    let item = contract.converter(&contract.methods()[0]).to_client(Part::Answer, Format::Cbor, item.into());
    let service_error = Status::from(Failure::from(qmesh::Status::new(Code::Aborted, "full")));
    let service_error = Status { error: Some(Writer::default().text("Full").finish()), ..service_error };
    let refusal = Status::refusal(Code::Unauthenticated, "no");
    for (name, frame) in [
        ("welcome", Outgoing::Welcome(welcome)),
        ("refused", Outgoing::Refused { error: value::error(&refusal) }),
        ("ping", Outgoing::Ping),
        ("ack", Outgoing::Ack { received: 1 << 32 }),
        ("credit", Outgoing::Credit { id: 1, bytes: 131_072 }),
        ("item", Outgoing::Item { id: 1, value: item.unwrap() }),
        ("end", Outgoing::End { id: 1 }),
        ("open", Outgoing::Open { id: 1 }),
        ("answer", Outgoing::Answer { id: 1, value: bytes("f6") }),
        ("failed", Outgoing::Failed { id: 1, error: value::error(&service_error) }),
    ] {
        assert_eq!(frame.encode(), vector(name), "{name}");
    }
}

#[test]
fn a_hello_is_accepted_if_its_version_range_includes_ours() {
    assert!(Hello::decode(&bytes("00 01 03 f6 f6 01 00 6178")).is_ok());
    assert_eq!(Hello::decode(&bytes("00 02 03 ff")), Err(FrameError::Version { lowest: 2, highest: 3 }));
}

#[test]
fn malformed_frames_and_values_are_errors() {
    let too_much_metadata = "05 01 60 60 f4 00 f6 f6 f6 b841";
    for frame in [
        "",
        "0a 01",
        "18ff",
        "04",
        "04 20",
        "03 00",
        "05 01 61ff",
        "05 01 7bffffffffffffffff",
        too_much_metadata,
    ] {
        assert!(Incoming::decode(&bytes(frame)).is_err(), "{frame}");
    }
    let (deep, too_deep) = ("81".repeat(64) + "00", "81".repeat(65) + "00");
    assert!(cbor_to_json(&bytes(&deep)).is_ok());
    let too_large = format!("c2 51 01{}", "00".repeat(16));
    for value in
        ["", "00 00", "9f ff", "9bffffffffffffffff", "a1 00 00", "c1 00", "f7", "fb00", &too_deep, &too_large]
    {
        assert!(cbor_to_json(&bytes(value)).is_err(), "{value}");
    }
}

//! Tests of envelopes, values, and connections from other hosts. The connection tests run on loopback with a
//! fake remote address.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use proptest::{collection, option, prelude::*};
use qmesh::{Authority, Identity, MemoryNetwork, Node};
use qmesh_ingress::Callers;
use qmesh_schema::{Form, Part};
use qmesh_test_support::seeded;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::{
    arguments::Signature,
    envelope::{Envelope, EnvelopeError, UNARY},
    fuzzing::{Colour, Event, Kind as TreeKind, Label, MIRROR, Tree},
    gob::{GoField, GoType, GoTypes, Stream, TypeId, Writer},
    *,
};
use crate::{gateway::Gateway, http::certificate::Source};

/// The payload of a `ChatService.Login` call from GopherPipe's own client, in hex.
const LOGIN: &str = "55ff8503010108456e76656c6f706501ff86000105010752504354797065010600010b536572766963654e616d\
                     65010c00010a4d6574686f644e616d65010c00010643616c6c49440106000104426f6479010a00000026ff8601\
                     01010b436861745365727669636501054c6f67696e01010109080c0005616c69636500";
/// The gob of a Go struct with the fields `ID`, `From` and `Body`, in hex.
const MESSAGE: &str = "2eff83030101074d65737361676501ff8400010301024944010400010446726f6d010c000104426f647901\
                       0c00000012ff840154010474657374010568656c6c6f00";

fn unhex(text: &str) -> Vec<u8> {
    HEXLOWER.decode(text.as_bytes()).unwrap()
}

fn to_json(method: &str, body: &[u8]) -> Result<String, String> {
    let json = arguments::to_json(
        MIRROR.types(),
        Signature::Parameters(&MIRROR.method(method).unwrap().parameters),
        body,
        4 << 20,
    );
    json.map(|json| String::from_utf8(json).unwrap()).map_err(|why| why.to_string())
}

/// Encodes a method's response as gob.
fn to_gob(method: &str, value: &impl serde::Serialize, bytes_max: usize) -> Result<Vec<u8>, String> {
    let (method, value) = (MIRROR.method(method).unwrap(), serde_json::to_vec(value).unwrap().into());
    let converter = MIRROR.converter(method).with_bytes_max(bytes_max);
    answer::to_gob(MIRROR.types(), &method.answer, converter, value)
        .map(Vec::from)
        .map_err(|why| why.to_string())
}

fn structure(fields: impl IntoIterator<Item = (impl Into<String>, TypeId)>) -> GoType {
    GoType::Struct {
        name: String::new(),
        fields: fields.into_iter().map(|(name, ty)| GoField::new(name, ty)).collect(),
    }
}

fn trees() -> impl Strategy<Value = Tree> {
    let kind = prop_oneof![
        Just(TreeKind::Leaf),
        option::of(".{0,2}").prop_map(TreeKind::Named),
        (-1..2).prop_map(|count| TreeKind::Branch { count }),
    ];
    let event = prop_oneof![Just(Event::Born), (0..2_u32).prop_map(|grams| Event::Fed { grams })];
    let label = prop_oneof![
        any::<u8>().prop_map(Label::Small),
        (256..1000).prop_map(Label::Large),
        "[0-9]?".prop_map(Label::Text),
    ];
    let colour = prop_oneof![Just(Colour::Red), Just(Colour::Green)];
    let sizes = collection::btree_map(-1..2, collection::vec(option::of(0..2_u16), 0..3), 0..3);
    let enums = (option::of(colour), collection::vec(kind, 0..3), option::of(event), option::of(label));
    let plain = (any::<(u64, i128, Option<bool>, [i8; 2], u8)>(), ".{0,3}", -1e9..1e9);
    let leaf = (plain, sizes, enums).prop_map(|(plain, sizes, (colour, kinds, event, label))| {
        let ((id, huge, flag, corners, length), user_name, number) = plain;
        let (picture, pair) = (vec![length; usize::from(length % 3)], (number, flag));
        let any = if flag.is_some() { json!({ "a": [id, user_name] }) } else { json!(null) };
        Tree {
            id,
            user_name,
            picture,
            huge,
            pair,
            corners,
            sizes,
            colour,
            kinds,
            event,
            label,
            any,
            api_children: vec![],
        }
    });
    let leaf = prop_oneof![1 => Just(Tree::default()), 4 => leaf].boxed();
    (leaf.clone(), option::of(leaf))
        .prop_map(|(tree, child)| Tree { api_children: child.into_iter().collect(), ..tree })
}

#[test]
fn the_envelope_of_a_real_client_is_read_and_written_byte_for_byte() {
    let (payload, body) = (unhex(LOGIN), unhex("080c0005616c696365"));
    let expected =
        Envelope { call_type: UNARY, service: "ChatService", method: "Login", call_id: 1, body: &body };
    assert_eq!(Envelope::decode(&Stream::open(&payload).unwrap()).unwrap(), expected);
    assert_eq!(expected.encode(), payload);
    assert_eq!(to_json("text", &body).unwrap(), r#"{"value":"alice"}"#);
    assert_eq!(to_gob("flag", &true, 100).unwrap(), unhex("03020001"));
    assert_eq!(to_json("several", &unhex(MESSAGE)).unwrap(), r#"{"id":42,"from":"test","body":"hello"}"#);
}

#[test]
fn a_method_that_takes_a_list_of_arguments_gets_the_one_argument_or_none() {
    let list = Signature::List(&MIRROR.method("any").unwrap().parameters.fields[0]);
    let unit = to_gob("several", &(), 100).unwrap();
    for (body, expected) in [
        (unhex("080c0005616c696365"), r#"{"value":["alice"]}"#),
        (unhex(MESSAGE), r#"{"value":[{"ID":42,"From":"test","Body":"hello"}]}"#),
        (unit, r#"{"value":[]}"#),
    ] {
        assert_eq!(arguments::to_json(MIRROR.types(), list, &body, 100).unwrap(), expected.as_bytes());
    }
}

#[test]
fn an_envelope_may_have_any_id_any_order_and_further_fields() {
    let decode = |id, fields: &[(&str, TypeId)], value: &[u8]| {
        let mut types = GoTypes::default();
        types.define(TypeId(id), structure(fields.iter().copied()));
        let payload = gob::encode(&types, TypeId(id), value);
        Envelope::decode(&Stream::open(&payload).unwrap()).map(|it| format!("{}/{}", it.service, it.method))
    };
    let fields = [("MethodName", TypeId::STRING), ("Later", TypeId::INT), ("ServiceName", TypeId::STRING)];
    for id in [64, 65, 1 << 30] {
        assert_eq!(decode(id, &fields, b"\x01\x01m\x01\x02\x01\x01s\0").unwrap(), "s/m");
    }
    assert_eq!(decode(64, &fields, b"\0"), Err(EnvelopeError::BadName));
    assert_eq!(decode(64, &fields[..2], b"\0"), Err(EnvelopeError::OtherValue));
    assert_eq!(
        decode(64, &[("ServiceName", TypeId::INT)], b"\0"),
        Err(EnvelopeError::WrongType("ServiceName"))
    );
}

#[test]
fn a_value_round_trips_from_response_to_argument() {
    let method = MIRROR.method("tree").unwrap();
    seeded::run(&trees(), |tree| {
        let json = to_json("tree", &to_gob("tree", &tree, usize::MAX).unwrap()).unwrap();
        let mesh_json = MIRROR.to_mesh(method, Part::Arguments, Form::Json, json.into()).unwrap();
        assert_eq!(serde_json::from_slice::<BTreeMap<String, Tree>>(&mesh_json).unwrap()["value"], tree);
    });
}

#[test]
fn nested_fields_with_two_spellings_at_most_double_a_response() {
    let leaf = Tree { user_name: "x".repeat(10_000), ..Tree::default() };
    let tree = (0..20).fold(leaf, |tree, _| Tree { api_children: vec![tree], ..Tree::default() });
    assert!((20_000..23_000).contains(&to_gob("tree", &tree, usize::MAX).unwrap().len()));
    assert_eq!(
        to_gob("tree", &tree, 15_000).unwrap_err(),
        "the value has more than 15000 bytes after its conversion"
    );
}

#[test]
fn omitted_fields_cannot_make_a_small_argument_large() {
    let with_children = |count| {
        let (mut types, mut value) = (GoTypes::default(), Writer::default());
        types.define(TypeId(64), structure([("APIChildren", TypeId(65))]));
        types.define(TypeId(65), GoType::Slice { item: TypeId(64) });
        value.field(&mut 0, 0).count(count);
        value.0.resize(value.0.len() + count + 1, 0);
        to_json("tree", &gob::encode(&types, TypeId(64), &value.0))
    };
    assert!(with_children(1000).unwrap().len() > 100_000);
    assert!(with_children(10_000).unwrap_err().contains("bytes as JSON, with the fields that gob omits"));
}

#[test]
fn a_deep_argument_is_rejected_before_the_stack_overflows() {
    let mut types = GoTypes::default();
    types.define(TypeId(64), structure([("APIChildren", TypeId(65))]));
    types.define(TypeId(65), GoType::Slice { item: TypeId(64) });
    for method in ["tree", "any"] {
        let refusal = to_json(method, &gob::encode(&types, TypeId(64), &vec![1; 1 << 20])).unwrap_err();
        assert!(refusal.ends_with("values are nested more than 100 levels deep"), "{refusal}");
    }
}

#[tokio::test]
async fn plaintext_is_accepted_only_on_loopback() {
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let node = Node::builder("front").identity(identity).memory(&MemoryNetwork::new(1));
    let node = Box::pin(node.start()).await.unwrap();
    let gateway = Gateway::new(Callers::new().without_proof("gopher").unwrap());
    let shared = gateway.into_shared((&node).into()).unwrap();
    let certificate = Arc::new(Certificate::open(Source::Mesh).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (fake_remote, expected) in [
        ("127.0.0.1:1", "no envelope"),
        ("[::ffff:127.0.0.1]:1", "no envelope"),
        ("198.51.100.7:1", PLAINTEXT_REJECTION),
        ("[::ffff:198.51.100.7]:1", PLAINTEXT_REJECTION),
    ] {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let send_call = async move {
            client.write_all(b"\x01\0\0\0\x03abc\x04\0\0\0\0").await.unwrap();
            let mut response = Vec::new();
            client.read_to_end(&mut response).await.unwrap();
            response
        };
        let served =
            serve(Arc::clone(&shared), Arc::clone(&certificate), None, stream, fake_remote.parse().unwrap());
        let (response, ()) = tokio::join!(send_call, served);
        assert!(
            response[0] == 3 && String::from_utf8_lossy(&response).contains(expected),
            "{fake_remote}: {response:?}"
        );
    }
}

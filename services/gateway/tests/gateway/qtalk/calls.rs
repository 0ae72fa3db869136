//! Calls without streams: transports, selectors, arguments, responses and errors.

use data_encoding::{BASE64, HEXLOWER};
use qmesh::outside::PortCertificate;
use qmesh_gateway::qtalk::ListenAddress;
use qmesh_qtalk::{Address, Dialer, Handlers, Peer, PeerConfig};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use super::harness::{CBOR, Harness, TCP, call, proceed, rest, with_timeout};
use crate::fixture::open_gateway;

#[tokio::test]
async fn a_peer_calls_over_each_transport_with_each_codec() {
    let directory = tempfile::tempdir().unwrap();
    let (chain, key) = (directory.path().join("certificate"), directory.path().join("key"));
    let gateway = open_gateway().tls(PortCertificate::self_signed(&chain, &key).unwrap());
    let pem = BASE64.encode(&std::fs::read(chain).unwrap());
    let pem = format!("-----BEGIN CERTIFICATE-----\n{pem}\n-----END CERTIFICATE-----\n");
    let mut addresses = Vec::new();
    for codec in ["json", "cbor"] {
        for scheme in ["tcp", "tls", "ws", "wss", "quic"] {
            addresses.push(format!("{scheme}://localhost:0?codec={codec}"));
        }
        #[cfg(unix)]
        addresses.push(format!("unix://{}/{codec}?codec={codec}", directory.path().display()));
    }
    let harness = Harness::start(gateway, &addresses.iter().map(String::as_str).collect::<Vec<_>>()).await;
    for (index, address) in addresses.iter().enumerate() {
        let listener = harness.listener(index);
        let by_name =
            listener.address.to_string().replace("127.0.0.1", "localhost").replace("[::1]", "localhost");
        let dialer = Dialer::new().authorities(&pem);
        let session = with_timeout(dialer.dial(&by_name.parse().unwrap())).await.expect(address);
        let peer = Peer::new(session, PeerConfig::new(listener.codec), Handlers::new());
        assert_eq!(call(&peer, "echo.Echo.Say", json!(["hi"])).await.unwrap(), "hi", "{address}");
        // `proceed` starts a streaming call, and `rest` reads its remaining items and its final error.
        let mut reply = proceed(&peer, "echo.Echo.Count", Value::Null).await;
        reply.writer.send_value("one").await.unwrap();
        reply.writer.close_write();
        assert_eq!(rest(&mut reply.reader).await, (vec![json!(1)], None), "{address}");
    }
}

#[tokio::test]
async fn a_response_uses_the_header_style_of_the_call_and_matches_go_byte_for_byte() {
    let harness = Harness::open(&[TCP, CBOR]).await;
    let text = |text: &str| text.as_bytes().to_vec();
    let hex = |hex: &str| HEXLOWER.decode(hex.as_bytes()).unwrap();
    let say = HEXLOWER.encode(b"echo.Echo.Say");
    let cases = [
        (
            0,
            [
                r#"{"Selector":"echo.Echo.Say"}"#,
                r#"["hi"]"#,
                "{\"Error\":null,\"Continue\":false}\n",
                "\"hi\"\n",
            ]
            .map(text),
        ),
        (
            0,
            ["{\"S\":\"echo.Echo.Say\"}\n", "[\"hi\"]\n", "{\"E\":null,\"C\":false}\n", "\"hi\"\n"].map(text),
        ),
        (0, [r#"{"S":"a.B"}"#, "null", "{\"E\":\"not found: /a/B\",\"C\":false}\n", "null\n"].map(text)),
        (
            1,
            [
                &format!("b900016853656c6563746f726d{say}"),
                "81626869",
                "a2654572726f72f668436f6e74696e7565f4",
                "626869",
            ]
            .map(hex),
        ),
        (1, [&format!("a161536d{say}"), "81626869", "a26145f66143f4", "626869"].map(hex)),
    ];
    for (index, frames) in cases {
        let frames =
            frames.map(|frame| [&u32::try_from(frame.len()).unwrap().to_be_bytes()[..], &frame].concat());
        let peer = harness.peer_at(index, Dialer::new()).await;
        let (mut channel, mut response) = (peer.session().open().await.unwrap(), Vec::new());
        channel.write(frames[..2].concat().into()).await.unwrap();
        with_timeout(channel.read_to_end(&mut response)).await.unwrap();
        assert_eq!(response.escape_ascii().to_string(), frames[2..].concat().escape_ascii().to_string());
    }
}

#[tokio::test]
async fn a_selector_names_a_method_in_each_spelling() {
    let harness = Harness::open(&[TCP]).await;
    let peer = harness.peer().await;
    for selector in
        ["/tests.Kinds/GetUrl", "tests.Kinds.GetURL", "/tests/Kinds/getUrl", "tests.Kinds/get_url"]
    {
        assert_eq!(call(&peer, selector, json!(["a"])).await.unwrap(), "a:80/", "{selector}");
    }
    for (selector, normalized) in [
        ("tests.Kinds.Other", "/tests/Kinds/Other"),
        ("/tests.Other/GetUrl", "/tests/Other/GetUrl"),
        ("tests.Kinds.", "/tests/Kinds/"),
        ("GetUrl", "/GetUrl"),
        ("", "/"),
    ] {
        assert_eq!(
            call(&peer, selector, json!(["a"])).await.unwrap_err(),
            format!("not found: {normalized}")
        );
    }
    let long = call(&peer, &"é.".repeat(400), Value::Null).await.unwrap_err();
    assert!(long.starts_with("not found: /é/é") && long.len() < 600, "{long}");
    assert_eq!(
        call(&peer, "shop.Cart.Audit", Value::Null).await.unwrap_err(),
        "not sent: audit works from Rust only: derive `Describe` for Audit."
    );
}

#[tokio::test]
async fn arguments_map_to_parameters_by_position() {
    let harness = Harness::open(&[TCP, CBOR]).await;
    let signature_error =
        "not sent: get_url(host: String, port: Option<u16>, path: Option<String>) takes 1 to 3 arguments";
    for index in 0..2 {
        let peer = harness.peer_at(index, Dialer::new()).await;
        for (arguments, expected) in [
            (json!(["a", 1, "b"]), Ok("a:1/b".to_owned())),
            (json!(["a", null, "b"]), Ok("a:80/b".to_owned())),
            (json!(["a", 2.0]), Ok("a:2/".to_owned())),
            (json!("a"), Ok("a:80/".to_owned())),
            (json!({"host": "a", "path": "b"}), Ok("a:80/b".to_owned())),
            (Value::Null, Err(format!("{signature_error}, and got 0"))),
            (json!(["a", 1, "b", 2]), Err(format!("{signature_error}, and got 4"))),
            (json!([1]), Err("not sent: host: expected a string, found 1".to_owned())),
        ] {
            let response = call(&peer, "tests.Kinds.GetUrl", arguments).await;
            assert_eq!(response, expected.map(Value::from));
        }
        for none in [Value::Null, json!([]), json!({})] {
            assert!(call(&peer, "shop.Cart.Whoami", none).await.is_ok());
        }
        let one = call(&peer, "shop.Cart.Total", json!([1])).await.unwrap_err();
        assert_eq!(one, "not sent: total() takes no arguments, and got 1");
        // An object that matches the first parameter's type is passed as that parameter.
        let item = json!({"id": 1, "name": "tea", "cents": 300});
        assert_eq!(call(&peer, "shop.Cart.AddItem", item).await.unwrap(), 1);
        for malformed in [&b"[1,"[..], b"\xff\xff", b"\"a"] {
            let error = peer.call_frame("tests.Kinds.GetUrl", malformed.into()).await.unwrap_err();
            assert!(error.to_string().contains("not sent: the arguments are malformed"), "{error}");
        }
    }
}

#[tokio::test]
async fn a_tuple_is_several_values_and_a_one_way_method_returns_null() {
    let harness = Harness::open(&[TCP]).await;
    let peer = harness.peer().await;
    let mut reply = peer.call_frame("tests.Kinds.Divide", "[-7,2]".into()).await.unwrap();
    assert_eq!((reply.continues, &reply.value[..]), (false, &b"-3\n"[..]));
    assert_eq!(rest(&mut reply.reader).await, (vec![json!(-1)], None));

    call(&peer, "shop.Cart.AddItem", json!([{"id": 1, "name": "tea", "cents": 300}])).await.unwrap();
    assert_eq!(call(&peer, "shop.Cart.Total", Value::Null).await.unwrap(), 300);
    assert_eq!(call(&peer, "shop.Cart.Clear", Value::Null).await, Ok(Value::Null));
    let is_empty = async || call(&peer, "shop.Cart.Total", Value::Null).await.unwrap() == 0;
    crate::fixture::eventually("the cart is empty", is_empty).await;
}

#[tokio::test]
async fn a_service_error_is_verbatim_and_a_failure_starts_with_its_outcome() {
    let harness = Harness::open(&[TCP]).await;
    let peer = harness.peer().await;
    assert_eq!(call(&peer, "shop.Cart.RemoveItem", json!([7])).await.unwrap_err(), "the cart has no item 7");
    let propagated = call(&peer, "tests.Kinds.Refuse", json!(["not sent: no endpoint"])).await;
    assert_eq!(propagated.unwrap_err(), "the service has run, and failed: not sent: no endpoint");
    let panicked = call(&peer, "tests.Probe.Panic", Value::Null).await.unwrap_err();
    assert!(panicked.starts_with("outcome unknown: tests.Probe/panic: the handler panicked"), "{panicked}");
    harness.mesh.back.shutdown().await;
    let gone = call(&peer, "shop.Cart.Total", Value::Null).await.unwrap_err();
    assert!(gone.starts_with("not sent: ") && gone.matches("not sent").count() == 1, "{gone}");
}

#[test]
fn an_address_has_its_settings_in_the_query_string() {
    for text in ["stdio:", "stdio:?codec=cbor", "tcp://127.0.0.1:1?codec=cbor&bytes=frames"] {
        assert_eq!(text.parse::<ListenAddress>().unwrap().to_string(), text);
    }
    assert_eq!("stdio:?codec=json&bytes=raw".parse::<ListenAddress>().unwrap(), Address::Stdio.into());
    let wrong = "stdio:?codec=xml".parse::<ListenAddress>().unwrap_err().to_string();
    assert!(wrong.starts_with("`codec=xml` is not a listener setting: write codec=json"), "{wrong}");
}

//! Tests of address parsing and formatting.

use super::*;

#[test]
fn addresses_round_trip_through_strings() {
    for (text, scheme) in [
        ("quic://10.0.0.5:4433", "quic"),
        ("quic://[::1]:0", "quic"),
        ("quic://lobby.example.com:65535", "quic"),
        ("tcp://[::1]:4433", "tcp"),
        ("unix:///run/qmesh/lobby.sock", "unix"),
        ("unix:///srv/ü/my mesh/a.sock", "unix"),
        ("ws://mesh.example/", "ws"),
        ("ws://mesh.example:8080/mesh?shard=1", "ws"),
        ("wss://[::1]/mesh", "wss"),
        ("stdio:", "stdio"),
        ("memory://lobby", "memory"),
    ] {
        let address = text.parse::<Address>().unwrap();
        assert_eq!((address.to_string().as_str(), address.scheme()), (text, scheme));
    }
}

#[test]
fn common_spellings_are_accepted() {
    for (input, canonical) in [
        ("10.0.0.5:4433", "quic://10.0.0.5:4433"),
        ("localhost:4433", "quic://localhost:4433"),
        ("[::1]:4433", "quic://[::1]:4433"),
        ("QUIC://127.0.0.1:7550", "quic://127.0.0.1:7550"),
        ("quic://127.0.0.1:7550/", "quic://127.0.0.1:7550"),
        (" quic://127.0.0.1:7550\r\n", "quic://127.0.0.1:7550"),
        ("quic:127.0.0.1:4433", "quic://127.0.0.1:4433"),
        ("quic:4433", "quic://quic:4433"),
        ("tcp:127.0.0.1:4433", "tcp://127.0.0.1:4433"),
        ("TCP://lobby:1/ ", "tcp://lobby:1"),
        ("tcp:4433", "quic://tcp:4433"),
        ("unix:/run/a.sock\n", "unix:///run/a.sock"),
        ("Unix:///run/a.sock/", "unix:///run/a.sock"),
        ("unix:4433", "quic://unix:4433"),
        ("ws://mesh.example", "ws://mesh.example/"),
        ("ws://mesh.example:80", "ws://mesh.example/"),
        ("WSS://mesh.example:443?a=http://b", "wss://mesh.example/?a=http://b"),
        ("STDIO://", "stdio:"),
        ("stdio:1", "quic://stdio:1"),
        ("Memory://lobby/ ", "memory://lobby/ "),
    ] {
        assert_eq!(input.parse::<Address>().map(|address| address.to_string()), Ok(canonical.to_owned()));
    }
}

#[test]
fn an_invalid_address_is_rejected_with_the_problem_and_a_suggestion() {
    for (text, problem, example) in [
        ("", "no host", "quic://127.0.0.1:4433"),
        ("10.0.0.1", "no port", "quic://10.0.0.1:4433"),
        ("quic://10.0.0.1:", "no port", "quic://10.0.0.1:4433"),
        ("[::1]", "no port", "quic://[::1]:4433"),
        ("7550", "no host", "quic://127.0.0.1:7550"),
        ("quic://10.0.0.1:70000", "port", "quic://10.0.0.1:4433"),
        ("::1:80", "brackets", "quic://[::1]:80"),
        ("quic://2001:db8::5", "brackets", "quic://[2001:db8::5]:4433"),
        ("quic://[::1:80", "bracket", "quic://[::1]:80"),
        ("quic://:80", "no host", "quic://127.0.0.1:80"),
        ("quic://a b:80", "host", "quic://10.0.0.5:4433"),
        ("quic://a:80/b", "path", "quic://a:80"),
        ("https://a:80/", "scheme", "quic://a:80"),
        ("tcp://10.0.0.1", "no port", "tcp://10.0.0.1:4433"),
        ("tcp://a:80/b", "path", "tcp://a:80"),
        ("ws://:80/", "no host", "ws://127.0.0.1/"),
        ("ws://a:x/", "port", "ws://a/"),
        ("wss://a/b c", "%20", "wss://a/"),
        ("wss://user@a/", "host", "wss://10.0.0.5/"),
        ("unix://", "no path", "unix:///run/qmesh.sock"),
        ("unix:///run/\u{1b}[2J", "control character", "unix:///run/qmesh.sock"),
        ("unix://run/a.sock", "not absolute", "unix:///run/a.sock"),
        ("unix:./a.sock", "not absolute", "unix:///a.sock"),
        ("stdio://a:1", "nothing may follow", "stdio:"),
        ("memory://", "no name", "memory://lobby"),
    ] {
        let error = text.parse::<Address>().unwrap_err().to_string();
        assert!(error.contains(problem), "{text}: {error}");
        assert!(error.ends_with(&format!("write for example {example}")), "{text}: {error}");
    }
}

#[test]
fn a_node_listens_on_localhost_and_on_link_local_addresses() {
    let socket = |text: &str| text.parse::<Address>().unwrap().listening_socket();
    assert_eq!(socket("LocalHost:7550"), Some(([127, 0, 0, 1], 7550).into()));
    assert_eq!(socket("0.0.0.0:1"), Some(([0; 4], 1).into()));
    assert_eq!(socket("mesh.example:1"), None);
    assert_eq!(socket("[fe80::1%no-such-interface]:1"), None);
    if cfg!(target_os = "linux") {
        let scoped = socket("[fe80::1%lo]:1");
        assert!(matches!(scoped, Some(SocketAddr::V6(socket)) if socket.scope_id() == 1), "{scoped:?}");
    }
}

#[test]
fn localhost_is_loopback() {
    let is_loopback = |text: &str| text.parse::<Address>().unwrap().is_loopback();
    let loopback =
        ["localhost:1", "127.0.0.2:1", "[::1]:1", "tcp://localhost:1", "ws://[::1]/", "unix:///a", "stdio:"];
    assert!(loopback.into_iter().all(is_loopback));
    let others =
        ["10.0.0.5:1", "mesh.example:1", "tcp://10.0.0.5:1", "wss://mesh.example/", "memory://localhost"];
    assert!(!others.into_iter().any(is_loopback));
}

#[test]
fn wildcards_are_unspecified() {
    assert!("quic://0.0.0.0:1".parse::<Address>().unwrap().is_unspecified());
    assert!("quic://[::]:1".parse::<Address>().unwrap().is_unspecified());
    assert!(!"quic://127.0.0.1:1".parse::<Address>().unwrap().is_unspecified());
}

proptest::proptest! {
    #[test]
    fn any_socket_and_any_name_round_trip_through_strings(
        ip: std::net::IpAddr,
        port: u16,
        host in "[a-zA-Z0-9._%-]{1,30}",
        path in "(/[a-z %?=&.~-]{0,8}[a-z.~])+",
        name in ".{1,30}",
    ) {
        let socket = SocketAddr::new(ip, port);
        let named = Address::Quic { host: host.clone(), port };
        let web = Address::Ws { host: host.clone(), port, path: path.replace(' ', "+") };
        let secure = Address::Wss { host, port, path: path.replace(' ', "+") };
        let streams = [Address::tcp(socket), Address::unix(path), web, secure];
        for address in streams.into_iter().chain([Address::quic(socket), named, Address::memory(name)]) {
            assert_eq!(address.to_string().parse(), Ok(address));
        }
        assert_eq!(Address::quic(socket).socket(), Some(socket));
    }

    #[test]
    fn any_string_parses_or_reports_the_problem(scheme in "(quic|memory|tcp|unix|wss?|stdio|h)?(:|://)?", rest in r"[\]\[:./%0-9a-f]{0,20}|.{0,30}") {
        let text = format!("{scheme}{rest}");
        match text.parse::<Address>() {
            Ok(address) => assert_eq!(address.to_string().parse(), Ok(address)),
            Err(error) => {
                assert!(error.to_string().contains("is not an address"));
                assert_eq!(error.example.to_string().parse(), Ok(error.example), "{text}");
            }
        }
    }
}

//! Tests of proxies, web servers and upgrades, without a network.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use super::*;

fn web(config: &WebConfig) -> Web {
    Web::new(config).unwrap()
}

fn address(text: &str) -> Address {
    text.parse().unwrap()
}

/// Returns a web CA certificate, and a certificate for `example.com`.
fn certificate() -> (String, WebCertificate) {
    let mut params = CertificateParams::new([]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let server = CertificateParams::new(["example.com".to_owned()]).unwrap();
    let certificate = server.signed_by(&key, &authority).unwrap();
    let authority: &rcgen::Certificate = authority.as_ref();
    (authority.pem(), WebCertificate::from_pem(certificate.pem(), key.serialize_pem()))
}

/// Reads the head of a request or response.
async fn head(stream: &mut (impl ByteStream + ?Sized)) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

async fn assert_echo(mut one: impl ByteStream, mut other: impl ByteStream) {
    let mut bytes = [0; 5];
    for _ in 0..2 {
        one.write_all(b"hello").await.unwrap();
        one.flush().await.unwrap();
        other.read_exact(&mut bytes).await.unwrap();
        other.write_all(&bytes).await.unwrap();
        other.flush().await.unwrap();
        one.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"hello");
    }
}

#[test]
fn loopback_and_the_exceptions_bypass_a_proxy() {
    let exceptions =
        "Corp.example,.svc *.lan,10.0.0.0/8,192.0.2.7,fd00::/8,[2001:db8::1]:80,a.example:80,::443,x/y";
    let proxy = "proxy:3128".parse::<HttpProxy>().unwrap().except(exceptions);
    let loopback = ["localhost", "a.localhost", "127.0.0.2", "::1", "::ffff:127.0.0.1"];
    let listed =
        ["corp.example", "A.corp.example.", "a.svc", "a.lan", "10.9.8.7", "192.0.2.7", "fd12::1", "::443"];
    for host in loopback.into_iter().chain(listed) {
        assert!(!proxy.applies_to(host, 443), "{host}");
    }
    for host in ["xcorp.example", "localhost.example", "11.0.0.1", "192.0.2.8", "2001:db8::1", "a.example"] {
        assert!(proxy.applies_to(host, 443), "{host}");
    }
    assert!(!proxy.applies_to("a.example", 80) && !proxy.applies_to("2001:db8::1", 80));
    assert!(!proxy.except("*").applies_to("b.example", 443));
}

#[test]
fn only_a_preferred_proxy_falls_back_to_a_direct_connection() {
    let hops = |config: &WebConfig, to: &str| {
        let routes = web(config).routes(&address(to));
        routes.iter().map(|route| route.next_hop(&address(to))).collect::<Vec<_>>()
    };
    let (remote, plain, local) = ("wss://a.example/", "ws://a.example/", "wss://127.0.0.1/");
    let mut config = WebConfig { preferred_proxy: "first:1".parse().ok(), ..WebConfig::default() };
    assert_eq!(hops(&config, remote), ["tcp://first:1", remote].map(address));
    assert_eq!([hops(&config, plain), hops(&config, local)], [[address(plain)], [address(local)]]);
    config.proxy = "only:1".parse().ok();
    assert_eq!(
        [hops(&config, remote), hops(&config, local)],
        [[address("tcp://only:1")], [address("tcp://only:1")]]
    );
}

#[tokio::test]
async fn bytes_pass_an_http_proxy_outer_tls_and_an_upgrade() {
    let (authority, certificate) = certificate();
    let mut config = WebConfig { authorities: Some(authority), ..WebConfig::default() };
    config.proxy = Some("http://ann:se%40cret@10.0.0.1:3128".parse().unwrap());
    let dialing = web(&config);
    let accepting = web(&WebConfig { certificate: Some(certificate), ..WebConfig::default() });
    let server_address = address("wss://example.com/mesh");
    assert_eq!(dialing.next_hop(&server_address), address("tcp://10.0.0.1:3128"));

    let (client, mut server) = duplex(16 << 10);
    let accept = async {
        let connect_request = head(&mut server).await;
        assert_eq!(
            connect_request,
            "CONNECT example.com:443 HTTP/1.1\r\nHost: example.com:443\r\n\
             Proxy-Authorization: Basic YW5uOnNlQGNyZXQ=\r\n\r\n"
        );
        server.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").await.unwrap();
        Box::pin(accept(accepting.accept_tls(server).await.unwrap())).await.unwrap()
    };
    let (dialed, accepted) = tokio::join!(dialing.dial(client, &server_address), accept);
    assert_echo(dialed.unwrap(), accepted).await;
}

#[tokio::test]
async fn a_web_server_without_a_trusted_certificate_is_refused() {
    let accepting = web(&WebConfig { certificate: Some(certificate().1), ..WebConfig::default() });
    let (client, server) = duplex(16 << 10);
    let dialing = web(&WebConfig::default());
    let server_address = address("wss://example.com/");
    let (dialed, _) = tokio::join!(dialing.dial(client, &server_address), accepting.accept_tls(server));
    let error = dialed.err().expect("the server's CA is not trusted").to_string();
    assert!(error.contains("UnknownIssuer"), "{error}");
}

#[tokio::test]
async fn the_trusted_authorities_follow_their_file_while_it_is_valid() {
    let ((old, old_server), (new, new_server)) = (certificate(), certificate());
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut config = WebConfig { authorities: Some(old.clone()), ..WebConfig::default() };
    config.reload_authorities_from(file.path());
    let is_trusted = async |certificate: &WebCertificate| {
        let accepting = web(&WebConfig { certificate: Some(certificate.clone()), ..WebConfig::default() });
        let ((client, server), dialing) = (duplex(16 << 10), web(&config));
        let server_address = address("wss://example.com/");
        let accept = async { Box::pin(accept(accepting.accept_tls(server).await?)).await };
        tokio::join!(dialing.dial(client, &server_address), accept).0.is_ok()
    };
    for (text, expected) in [(&*old, [true, false]), (&*new, [false, true]), ("broken", [false, true])] {
        std::fs::write(file.path(), text).unwrap();
        assert_eq!(
            [Box::pin(is_trusted(&old_server)).await, Box::pin(is_trusted(&new_server)).await],
            expected
        );
    }
}

#[tokio::test]
async fn a_rejection_by_a_proxy_or_web_server_is_reported() {
    let proxied = WebConfig { proxy: Some("10.0.0.1:3128".parse().unwrap()), ..WebConfig::default() };
    for (config, status, expected) in [
        (
            &proxied,
            "407 Proxy Authentication Required",
            "407 Proxy Authentication Required`: write http://user:",
        ),
        (&proxied, "403 Forbidden", "the proxy http://10.0.0.1:3128 answered `403 Forbidden`"),
        (&WebConfig::default(), "502 Bad Gateway", "its web server answered `502 Bad Gateway`"),
    ] {
        let (client, mut server) = duplex(16 << 10);
        let (dialing, server_address) = (web(config), address("ws://example.com/mesh"));
        let refuse = async {
            let _request = head(&mut server).await;
            server
                .write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").as_bytes())
                .await
                .unwrap();
        };
        let (dialed, ()) = tokio::join!(dialing.dial(client, &server_address), refuse);
        let error = dialed.err().expect("the dial fails").to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_proxy_address_is_parsed_and_formatted_without_its_password() {
    for (text, read) in [
        ("http://10.0.0.1:3128", "http://10.0.0.1:3128"),
        ("proxy:80", "http://proxy:80"),
        ("HTTP://a:b@proxy:80/", "http://proxy:80"),
        ("http://a:b%25@[::1]:80", "http://[::1]:80"),
    ] {
        let proxy: HttpProxy = text.parse().unwrap();
        assert_eq!((proxy.to_string(), format!("{proxy:?}")), (read.to_owned(), read.to_owned()));
    }
    for (text, problem) in [
        ("https://proxy:80", "only http://"),
        ("proxy", "no port"),
        ("http://:80", "host"),
        ("http://proxy:http", "port"),
        ("http://a:%@proxy:80", "%25"),
    ] {
        let error = text.parse::<HttpProxy>().unwrap_err().to_string();
        assert!(error.contains(problem) && !error.contains("a:%"), "{text}: {error}");
    }
}

#[test]
fn validation_names_the_unusable_certificate() {
    let (_, certificate) = certificate();
    let other_key = KeyPair::generate().unwrap().serialize_pem();
    let config_with = |chain: &str, key: &str| WebConfig {
        certificate: Some(WebCertificate::from_pem(chain, key)),
        ..WebConfig::default()
    };
    for (config, field) in [
        (WebConfig { authorities: Some("none".to_owned()), ..WebConfig::default() }, "web.authorities"),
        (config_with("", ""), "web.certificate"),
        (config_with(certificate.chain(), ""), "web.certificate"),
        (config_with(certificate.chain(), &other_key), "web.certificate"),
    ] {
        assert_eq!(Web::new(&config).err().map(|error| error.field), Some(field), "{config:?}");
    }
}

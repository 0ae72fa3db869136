//! Each source of addresses, against real files on this host.

use std::fs;

use super::*;

pub(super) fn addresses(texts: &[&str]) -> Vec<Address> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

#[tokio::test]
async fn a_seed_list_is_sorted_and_deduplicated() {
    let list = addresses(&["quic://b:2", "quic://a:1", "quic://b:2"]);
    assert_eq!(
        SeedSource::Addresses(list).resolve().await.unwrap(),
        addresses(&["quic://a:1", "quic://b:2"])
    );
}

#[tokio::test]
async fn all_address_files_are_read_and_invalid_entries_are_skipped() {
    let data = tempfile::tempdir().unwrap();
    let source = SeedSource::Files(data.path().to_owned());
    assert_eq!(source.resolve().await.unwrap(), []);
    for (name, text) in [
        ("lobby", "quic://127.0.0.1:1\nquic://[::1]:1\n"),
        ("cellar", "  quic://127.0.0.1:2  \n\nnonsense\nquic://127.0.0.1:"),
        ("starting", ""),
    ] {
        fs::create_dir_all(data.path().join("nodes").join(name)).unwrap();
        fs::write(data.path().join("nodes").join(name).join("address"), text).unwrap();
    }
    fs::create_dir_all(data.path().join("nodes").join("without-address")).unwrap();
    let expected = addresses(&["quic://127.0.0.1:1", "quic://127.0.0.1:2", "quic://[::1]:1"]);
    assert_eq!(source.resolve().await.unwrap(), expected);
}

#[tokio::test]
async fn an_invalid_data_directory_is_an_error() {
    let file = tempfile::tempdir().unwrap();
    fs::write(file.path().join("nodes"), "").unwrap();
    let error = SeedSource::Files(file.path().to_owned()).resolve().await.unwrap_err();
    assert!(matches!(error, SeedError::Files { .. }), "{error}");
}

#[test]
fn a_dns_server_is_refused_without_the_feature() {
    let source = |server| SeedSource::Dns { host: "mesh.test.".into(), port: 4433, server };
    source(None).validate().unwrap();
    let refusal = source(Some(([127, 0, 0, 1], 53).into())).validate().err();
    assert_eq!(refusal.is_none(), cfg!(feature = "dns"));
    assert!(refusal.is_none_or(|error| error.to_string().contains("the feature `dns`")));
}

/// The system's resolver sends no query for an IP address.
#[tokio::test]
async fn the_system_resolver_gives_addresses_with_the_port() {
    let found = system_dns::resolve("127.0.0.1", 4433).await.unwrap();
    assert_eq!(found, addresses(&["quic://127.0.0.1:4433"]));
}

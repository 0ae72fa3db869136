//! TLS to PostgreSQL, and libpq's variables and files.
//!
//! The server listens on 127.0.0.1. The store treats any name for it other than `localhost` as a remote host.

use std::{fs, os::unix::fs::PermissionsExt as _};

use qmesh_services::store::{Postgres, Store as _, StoreError};
use qmesh_test_support::postgres::Server;

use super::{assert_fails, open, try_open, write};

const TLS_ONLY: &str = "hostssl all all 127.0.0.1/32 scram-sha-256";
const MODES: [&str; 6] = ["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];

/// Builds a connection URL. `@` in the parameters stands for the server's directory.
fn url(server: &Server, host: &str, parameters: &str) -> String {
    let parameters = parameters.replace('@', &format!("{}/", server.folder().display()));
    format!("postgres://ada:hunter2@{host}:{}/postgres?hostaddr=127.0.0.1&{parameters}", server.port())
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn each_sslmode_verifies_a_tls_only_postgres_as_documented() {
    let server = Server::start_with_tls(TLS_ONLY);
    let connect = async |host: &str, parameters: &str| try_open(&url(&server, host, parameters)).await;
    for mode in &MODES[1..] {
        for host in ["localhost", "db.test"] {
            let parameters = format!("sslmode={mode}&sslrootcert=@root.crt&channel_binding=require");
            write(&mut open(&url(&server, host, &parameters)).await, 1).await;
        }
        for host in ["db.test", "wrong.test"] {
            assert_fails(
                connect(host, &format!("sslmode={mode}&sslrootcert=@other.crt")).await,
                "name the server's certificate authority",
            );
        }
        let wrong_name = connect("wrong.test", &format!("sslmode={mode}&sslrootcert=@root.crt")).await;
        assert_eq!(wrong_name.is_ok(), *mode != "verify-full", "{mode}: {wrong_name:?}");
        let no_authority = connect("db.test", &format!("sslmode={mode}")).await;
        assert_eq!(no_authority.is_ok(), !mode.starts_with("verify"), "{mode}: {no_authority:?}");
    }
    assert_fails(connect("localhost", "sslmode=disable").await, "no encryption");
    assert_fails(connect("wrong.test", "sslmode=verify-full&sslrootcert=@root.crt").await, "subjectAltName");
    assert_fails(connect("db.test", "sslmode=verify-ca").await, "sslrootcert=FILE");
    assert_fails(connect("db.test", "sslmode=require&sslrootcert=@missing.crt").await, "missing.crt");
    assert_fails(connect("db.test", "sslrootcert=@root.key").await, "no certificate");
    assert_fails(connect("db.test", "password=hunter3").await, "password authentication failed");

    server.configure("ssl_max_protocol_version = 'TLSv1.2'");
    server.restart_with_certificate("other");
    connect("localhost", "sslmode=verify-full&sslrootcert=@other.crt&channel_binding=require").await.unwrap();
    assert_fails(connect("db.test", "sslmode=verify-full&sslrootcert=@other.crt").await, "subjectAltName");
    assert_fails(connect("db.test", "sslmode=verify-ca&sslrootcert=@root.crt").await, "certificate");
    assert_fails(connect("db.test", "ssl_min_protocol_version=TLSv1.3").await, "ProtocolVersion");

    server.configure("ssl_max_protocol_version = ''");
    server.restart_with_certificate("ada");
    // Whether a certificate without extensions has version 1 depends on the version of OpenSSL.
    assert_fails(connect("db.test", "sslmode=verify-full&sslrootcert=@root.crt").await, "subjectAltName");
    connect("db.test", "sslmode=require&channel_binding=require").await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn only_postgres_on_this_host_is_reached_in_plaintext() {
    let server = Server::start_with_tls("hostnossl all all 127.0.0.1/32 scram-sha-256");
    let connect = async |host: &str, parameters: &str| try_open(&url(&server, host, parameters)).await;
    for refusal in ["SSL encryption", "never travel unencrypted"] {
        for mode in &MODES[..3] {
            connect("localhost", &format!("sslmode={mode}")).await.unwrap();
            let expected = if *mode == "disable" { "qmesh forward" } else { refusal };
            assert_fails(connect("db.test", &format!("sslmode={mode}")).await, expected);
        }
        assert!(connect("localhost", "sslmode=require").await.is_err());
        assert_fails(connect("localhost", "channel_binding=require").await, "channel binding");
        server.configure("ssl = off");
        server.restart();
    }
    try_open(&format!("{} sslmode=verify-full", server.url())).await.expect("a Unix socket has no TLS");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn postgres_settings_and_credentials_come_from_variables_and_the_home_directory() {
    let server = Server::start_with_tls(&format!("hostssl template1 all 127.0.0.1/32 cert\n{TLS_ONLY}"));
    let (home, port) = (tempfile::tempdir().unwrap(), server.port().to_string());
    let connect = async |text: &str, more: &[(&str, &str)]| -> Result<(), StoreError> {
        let variables = [
            ("HOME", home.path().to_str().unwrap()),
            ("PGHOST", "db.test"),
            ("PGHOSTADDR", "127.0.0.1"),
            ("PGPORT", &port),
            ("PGUSER", "ada"),
            ("PGDATABASE", "postgres"),
            ("PGSSLMODE", "verify-full"),
        ];
        Postgres::with_variables(text, variables.iter().chain(more).copied())?.open(None).await
    };
    let put = |name: &str, content: Vec<u8>, mode| {
        fs::write(home.path().join(name), content).unwrap();
        fs::set_permissions(home.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
    };
    let read_server_file = |name| fs::read(server.file(name)).unwrap();
    let (password, root) = (("PGPASSWORD", "hunter2"), server.file("root.crt"));
    connect("", &[password, ("PGSSLROOTCERT", root.to_str().unwrap())]).await.unwrap();

    fs::create_dir(home.path().join(".postgresql")).unwrap();
    put(".postgresql/root.crt", read_server_file("other.crt"), 0o644);
    assert_fails(connect("sslmode=require", &[password]).await, "name the server's certificate authority");
    put(".postgresql/root.crt", read_server_file("root.crt"), 0o644);
    connect("postgres://", &[password]).await.unwrap();

    let passwords = format!("db.test:1:*:*:hunter3\ndb.test:{port}:postgres:ada:hunter2\n");
    put(".pgpass", passwords.clone().into(), 0o644);
    assert_fails(connect("", &[]).await, "password missing");
    put("passwords", passwords.clone().into(), 0o600);
    connect("", &[("PGPASSFILE", home.path().join("passwords").to_str().unwrap())]).await.unwrap();
    put(".pgpass", passwords.into(), 0o600);
    connect("", &[]).await.unwrap();
    assert_fails(connect("", &[("PGPASSWORD", "hunter3")]).await, "password authentication failed");

    assert_fails(connect("dbname=template1", &[]).await, "client certificate");
    let [certificate, key] = ["ada.crt", "ada.key"].map(|name| server.file(name).display().to_string());
    connect("dbname=template1", &[("PGSSLCERT", &certificate), ("PGSSLKEY", &key)]).await.unwrap();
    put(".postgresql/postgresql.crt", read_server_file("ada.crt"), 0o644);
    assert_fails(connect("dbname=template1", &[]).await, "sslkey=FILE");
    put(".postgresql/postgresql.key", read_server_file("ada.key"), 0o644);
    assert_fails(connect("dbname=template1", &[]).await, "chmod 600");
    put(".postgresql/postgresql.key", read_server_file("ada.key"), 0o600);
    connect("dbname=template1", &[]).await.unwrap();

    put(".postgresql/root.crl", Vec::new(), 0o644);
    assert_fails(connect("", &[]).await, "revocation lists are not supported");
}

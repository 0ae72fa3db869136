//! Certificates for hosts that share a CA, but no data directory.

use std::{fs, os::unix::fs::PermissionsExt as _};

use crate::host::{Host, names};

/// Creates a host with the CA of mesh `prod`.
pub(crate) async fn ca_host() -> Host {
    let ca_host = Host::new();
    let created = ca_host.json(&["ca", "init", "--mesh", "prod"]).await;
    assert_eq!(created["mesh"], "prod");
    ca_host
}

/// Issues a certificate into the directory of another host.
pub(crate) async fn issue(ca_host: &Host, name: &str, flags: &[&str], to: &Host) -> String {
    let out = to.path().display().to_string();
    let issued = ca_host.json(&[&["ca", "issue", name, "--out", &out], flags].concat()).await;
    assert_eq!(issued["name"], name);
    issued["id"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn nodes_of_two_hosts_find_each_other_by_a_seed() {
    let (ca_host, west, east, client) = (ca_host().await, Host::new(), Host::new(), Host::new());
    let id = issue(&ca_host, "alpha", &[], &west).await;
    issue(&ca_host, "beta", &[], &east).await;
    issue(&ca_host, "me", &["--client"], &client).await;
    let alpha = west.start(&["serve", "echo.Echo", "--cert", "alpha.pem"]).await;
    assert_eq!((&alpha.summary["node"], &alpha.summary["id"]), (&"alpha".into(), &id.into()));
    let seed = alpha.url();
    let beta = east.start(&["serve", "clock.Clock", "--cert", "beta.pem", "--seed", seed]).await;
    let query = ["--cert", "me.pem", "--node", seed];
    client
        .eventually(&[&["nodes"], &query[..]].concat(), |nodes| names(nodes, "name") == ["alpha", "beta"])
        .await;
    let now = client.json(&[&["call", "clock.Clock/now"], &query[..]].concat()).await;
    assert_eq!(now["node"], "beta", "reached through the other node");
    for node in [alpha, beta] {
        node.signal("TERM");
        assert_eq!(node.exited().await, 0);
    }
}

#[tokio::test]
async fn a_client_of_another_mesh_is_refused_with_the_reason() {
    let (ca_host, west, stranger) = (ca_host().await, Host::new(), Host::new());
    issue(&ca_host, "alpha", &[], &west).await;
    let alpha = west.start(&["serve", "echo.Echo", "--cert", "alpha.pem"]).await;
    stranger.json(&["ca", "init", "--mesh", "elsewhere"]).await;
    let run = stranger.run(&["nodes", "--node", alpha.url()]).await;
    assert_eq!(run.code, 3);
    assert!(run.stderr.contains("it belongs to mesh `prod`, we belong to `elsewhere`"), "{}", run.stderr);
}

#[tokio::test]
async fn keys_are_private_and_never_overwritten() {
    let (ca_host, host) = (ca_host().await, Host::new());
    let id = issue(&ca_host, "alpha", &[], &host).await;
    let mode = fs::metadata(host.path().join("alpha.key.pem")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let out = host.path().display().to_string();
    let again = ca_host.run(&["ca", "issue", "alpha", "--out", &out]).await;
    assert!(again.code == 1 && again.stderr.contains("--renew"), "{again:?}");
    assert_eq!(issue(&ca_host, "alpha", &["--renew"], &host).await, id, "a renewed certificate keeps the id");
    let again = ca_host.run(&["ca", "init"]).await;
    assert!(again.code == 1 && again.stderr.contains("qmesh ca issue NAME"), "{again:?}");
}

#[tokio::test]
async fn a_certificate_is_for_a_node_or_for_a_client() {
    let (ca_host, host) = (ca_host().await, Host::new());
    issue(&ca_host, "alpha", &[], &host).await;
    issue(&ca_host, "me", &["--client"], &host).await;
    let run = host.run(&["nodes", "--cert", "alpha.pem"]).await;
    assert!(run.code == 2 && run.stderr.contains("qmesh ca issue NAME --client"), "{run:?}");
    let run = host.run(&["serve", "echo.Echo", "--cert", "me.pem"]).await;
    assert!(run.code == 2 && run.stderr.contains("a client cannot serve"), "{run:?}");
    let run = host.run(&["serve", "echo.Echo", "--cert", "nobody.pem"]).await;
    assert!(run.code == 1 && run.stderr.contains("nobody.pem: "), "{run:?}");
}

#[tokio::test]
async fn an_empty_certificate_variable_logs_which_authority_is_used() {
    let host = Host::new();
    let wildcard = ["serve", "echo.Echo", "--advertise", "quic://0.0.0.0:4433"];
    let run = host.run_with(&wildcard, &[("QMESH_CERT", "")]).await;
    let warning = "QMESH_CERT is empty: this node uses the authority in ./.qmesh/authority";
    assert_eq!(run.stderr.matches(warning).count(), 1, "{run:?}");
}

#[tokio::test]
async fn a_renewed_certificate_keeps_its_role_and_id() {
    let (ca_host, host) = (ca_host().await, Host::new());
    for (name, role, flags) in [("alpha", "node", &[][..]), ("me", "client", &["--client"][..])] {
        let id = issue(&ca_host, name, flags, &host).await;
        let out = host.path().display().to_string();
        let renewed = ca_host.json(&["ca", "issue", name, "--renew", "--out", &out]).await;
        assert_eq!((&renewed["role"], &renewed["id"]), (&role.into(), &id.into()));
    }
    // Renewal also reads a key in UTF-16, as Windows shells save it.
    let (key, out) = (host.path().join("me.key.pem"), host.path().display().to_string());
    let pem = format!("\u{feff}{}", fs::read_to_string(&key).unwrap());
    fs::write(&key, pem.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    ca_host.json(&["ca", "issue", "me", "--renew", "--out", &out]).await;
    let without_key = ca_host.run(&["ca", "issue", "nobody", "--renew"]).await;
    assert!(without_key.code == 1 && without_key.stderr.contains("--out DIR"), "{}", without_key.stderr);
    let conflicting_flags = ca_host.run(&["ca", "issue", "alpha", "--renew", "--client"]).await;
    assert_eq!(conflicting_flags.code, 2);
}

/// Converts PEM text to the bytes that a particular editor or shell would save.
type Encoder = fn(&str) -> Vec<u8>;

#[tokio::test]
async fn certificates_are_read_in_common_text_encodings() {
    let (ca_host, host) = (ca_host().await, Host::new());
    issue(&ca_host, "me", &["--client"], &host).await;
    let saved: [(&str, Encoder); 5] = [
        ("a byte-order mark", |pem| [&b"\xef\xbb\xbf"[..], pem.as_bytes()].concat()),
        ("line ends of Windows", |pem| pem.replace('\n', "\r\n").into_bytes()),
        ("UTF-16", |pem| format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("indented", |pem| format!("\n  {}", pem.replace('\n', "  \n    ")).into_bytes()),
        ("a comment", |pem| format!("Bag Attributes: Müller\n{pem}").into_bytes()),
    ];
    for (how, save) in saved {
        for file in ["me.pem", "me.key.pem", "authority.pem"] {
            let pem = fs::read_to_string(host.path().join(file)).unwrap();
            fs::write(host.path().join(format!("saved.{file}")), save(&pem)).unwrap();
        }
        let files =
            ["--cert", "saved.me.pem", "--key", "saved.me.key.pem", "--authority", "saved.authority.pem"];
        // Exit code 3 shows that the files were accepted: the command got as far as dialling port 1, where no
        // node runs.
        let run = host.run(&[&["nodes", "--node", "127.0.0.1:1"], &files[..]].concat()).await;
        assert!(run.code == 3 && run.stderr.contains("no node of mesh `prod` answers"), "{how}: {run:?}");
    }
    let pem = fs::read(host.path().join("authority.pem")).unwrap();
    fs::write(host.path().join("latin.pem"), [&b"Bag Attributes: M\xfcller\n"[..], &pem].concat()).unwrap();
    let run = host.run(&["nodes", "--cert", "me.pem", "--authority", "latin.pem"]).await;
    assert!(run.code != 0 && run.stderr.contains("latin.pem: it is not UTF-8 text in line 1"), "{run:?}");
}

#[tokio::test]
async fn the_error_names_the_mismatched_file() {
    let (ca_host, host, elsewhere) = (ca_host().await, Host::new(), Host::new());
    issue(&ca_host, "me", &["--client"], &host).await;
    let out = host.path().join("other").display().to_string();
    elsewhere.json(&["ca", "init", "--mesh", "prod"]).await;
    elsewhere.json(&["ca", "issue", "me", "--client", "--out", &out]).await;
    fs::write(host.path().join("empty.pem"), "").unwrap();
    for (args, expected) in [
        (
            ["--cert", "me.pem", "--authority", "other/authority.pem"],
            "me.pem does not come from the authority in other/authority.pem",
        ),
        (
            ["--cert", "me.pem", "--key", "other/me.key.pem"],
            "other/me.key.pem: the private key does not belong",
        ),
        (["--cert", "me.pem", "--key", "empty.pem"], "empty.pem: the private key is not readable PEM"),
        (
            ["--cert", "me.pem", "--authority", "me.key.pem"],
            "me.key.pem: the authority's certificate is not readable PEM",
        ),
        (["--cert", "me.key.pem", "--key", "me.key.pem"], "me.key.pem: the certificate is not readable PEM"),
    ] {
        let run = host.run(&[&["nodes"], &args[..]].concat()).await;
        assert!(run.code == 1 && run.stderr.contains(expected), "{args:?}: {run:?}");
    }
}

#[tokio::test]
async fn client_commands_do_not_lock_the_authority() {
    let host = Host::new();
    let node = host.dev().await;
    let authority = host.path().join(".qmesh/authority");
    // A command that takes the lock would create the file again.
    fs::remove_file(authority.join("lock")).unwrap();
    for args in [&["nodes"][..], &["health"], &["call", "clock.Clock/Now"]] {
        host.json(&[args, &["--node", node.url()]].concat()).await;
        assert!(!authority.join("lock").exists(), "{args:?} takes the lock");
    }
}

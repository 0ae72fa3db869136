//! The effects and the output of `qmesh ca revoke`.

use std::net::UdpSocket;

use crate::{
    host::{Host, names},
    identities::{ca_host, issue},
};

#[tokio::test]
async fn a_revoked_node_is_excluded_until_it_has_a_new_certificate() {
    let (ca_host, west, east) = (ca_host().await, Host::new(), Host::new());
    issue(&ca_host, "alpha", &[], &west).await;
    issue(&ca_host, "beta", &[], &east).await;
    let alpha = west.start(&["serve", "echo.Echo", "--cert", "alpha.pem"]).await;
    let serve = ["serve", "clock.Clock", "--cert", "beta.pem", "--seed", alpha.url()];
    let beta = east.start(&serve).await;
    issue(&ca_host, "me", &["--client"], &west).await;
    let nodes = ["nodes", "--cert", "me.pem", "--node", alpha.url()];
    west.eventually(&nodes, |nodes| names(nodes, "name") == ["alpha", "beta"]).await;

    let revoked = ca_host.json(&["ca", "revoke", "beta", "--node", alpha.url()]).await;
    assert_eq!((&revoked["name"], &revoked["role"]), (&"beta".into(), &"node".into()));
    assert_eq!(
        (&revoked["refused_by"], &revoked["not_by"]),
        (&serde_json::json!(["alpha"]), &serde_json::json!({}))
    );
    assert_eq!(names(&west.json(&nodes).await, "name"), ["alpha"]);
    let listed = ca_host.json(&["ca", "list"]).await;
    assert_eq!(
        (names(&listed["revoked"], "name"), &listed["number"]),
        (vec!["beta".into()], &revoked["number"])
    );
    beta.signal("KILL");

    let out = east.path().display().to_string();
    let renewed = ca_host.run(&["ca", "issue", "beta", "--renew", "--out", &out]).await;
    assert!(renewed.code == 1 && renewed.stderr.contains("was revoked"), "{renewed:?}");
    for file in ["beta.pem", "beta.key.pem"] {
        std::fs::remove_file(east.path().join(file)).unwrap();
    }
    issue(&ca_host, "beta", &[], &east).await;
    let _beta = east.start(&serve).await;
    west.eventually(&nodes, |nodes| names(nodes, "name") == ["alpha", "beta"]).await;
}

#[tokio::test]
async fn an_undistributed_revocation_is_stored_and_can_be_sent_later() {
    let (ca_host, west) = (ca_host().await, Host::new());
    // A socket that never responds.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = format!("quic://{}", silent.local_addr().unwrap());
    let run = ca_host.run(&["ca", "revoke", "me", "--client", "--node", &address]).await;
    assert!(run.code == 3 && run.stderr.contains("qmesh ca revoke --node"), "{run:?}");

    issue(&ca_host, "alpha", &[], &west).await;
    let alpha = west.start(&["serve", "echo.Echo", "--cert", "alpha.pem"]).await;
    let number = ca_host.json(&["ca", "list"]).await["number"].clone();
    let resent = ca_host.json(&["ca", "revoke", "--node", alpha.url()]).await;
    assert_eq!((&resent["number"], &resent["refused_by"]), (&number, &serde_json::json!(["alpha"])));
}

#[tokio::test]
async fn a_revoked_client_is_refused_with_the_reason() {
    let (ca_host, west, client) = (ca_host().await, Host::new(), Host::new());
    issue(&ca_host, "alpha", &[], &west).await;
    issue(&ca_host, "me", &["--client"], &client).await;
    let alpha = west.start(&["serve", "echo.Echo", "--cert", "alpha.pem"]).await;
    let nodes = ["nodes", "--cert", "me.pem", "--node", alpha.url()];
    client.json(&nodes).await;
    ca_host.json(&["ca", "revoke", "me", "--client", "--node", alpha.url()]).await;
    let run = client.run(&nodes).await;
    assert!(run.code == 3 && run.stderr.contains("our certificate was revoked"), "{run:?}");
}

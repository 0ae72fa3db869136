//! The effects and the output of `qmesh ca revoke`.

use std::net::UdpSocket;

use crate::{
    host::{Host, names},
    identities::{issue, office},
};

#[tokio::test]
async fn a_revoked_node_is_out_until_it_has_a_new_certificate() {
    let (office, west, east) = (office().await, Host::new(), Host::new());
    issue(&office, "alpha", &[], &west).await;
    issue(&office, "beta", &[], &east).await;
    let alpha = west.start(&["serve", "echo.Echo", "--cert", "alpha.pem"]).await;
    let serve = ["serve", "clock.Clock", "--cert", "beta.pem", "--seed", alpha.url()];
    let beta = east.start(&serve).await;
    issue(&office, "me", &["--client"], &west).await;
    let nodes = ["nodes", "--cert", "me.pem", "--node", alpha.url()];
    west.eventually(&nodes, |nodes| names(nodes, "name") == ["alpha", "beta"]).await;

    let revoked = office.json(&["ca", "revoke", "beta", "--node", alpha.url()]).await;
    assert_eq!((&revoked["name"], &revoked["role"]), (&"beta".into(), &"node".into()));
    assert_eq!(
        (&revoked["refused_by"], &revoked["not_by"]),
        (&serde_json::json!(["alpha"]), &serde_json::json!({}))
    );
    assert_eq!(names(&west.json(&nodes).await, "name"), ["alpha"]);
    let listed = office.json(&["ca", "list"]).await;
    assert_eq!(
        (names(&listed["revoked"], "name"), &listed["number"]),
        (vec!["beta".into()], &revoked["number"])
    );
    beta.signal("KILL");

    let out = east.path().display().to_string();
    let renewed = office.run(&["ca", "issue", "beta", "--renew", "--out", &out]).await;
    assert!(renewed.code == 1 && renewed.stderr.contains("was revoked"), "{renewed:?}");
    for file in ["beta.pem", "beta.key.pem"] {
        std::fs::remove_file(east.path().join(file)).unwrap();
    }
    issue(&office, "beta", &[], &east).await;
    let _beta = east.start(&serve).await;
    west.eventually(&nodes, |nodes| names(nodes, "name") == ["alpha", "beta"]).await;
}

#[tokio::test]
async fn an_undistributed_revocation_is_stored_and_can_be_sent_later() {
    let (office, west) = (office().await, Host::new());
    // A socket that never responds.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = format!("quic://{}", silent.local_addr().unwrap());
    let ran = office.run(&["ca", "revoke", "me", "--client", "--node", &address]).await;
    assert!(ran.code == 3 && ran.stderr.contains("qmesh ca revoke --node"), "{ran:?}");

    issue(&office, "alpha", &[], &west).await;
    let alpha = west.start(&["serve", "echo.Echo", "--cert", "alpha.pem"]).await;
    let number = office.json(&["ca", "list"]).await["number"].clone();
    let resent = office.json(&["ca", "revoke", "--node", alpha.url()]).await;
    assert_eq!((&resent["number"], &resent["refused_by"]), (&number, &serde_json::json!(["alpha"])));
}

#[tokio::test]
async fn a_revoked_client_learns_why_it_is_refused() {
    let (office, west, guest) = (office().await, Host::new(), Host::new());
    issue(&office, "alpha", &[], &west).await;
    issue(&office, "me", &["--client"], &guest).await;
    let alpha = west.start(&["serve", "echo.Echo", "--cert", "alpha.pem"]).await;
    let nodes = ["nodes", "--cert", "me.pem", "--node", alpha.url()];
    guest.json(&nodes).await;
    office.json(&["ca", "revoke", "me", "--client", "--node", alpha.url()]).await;
    let ran = guest.run(&nodes).await;
    assert!(ran.code == 3 && ran.stderr.contains("our certificate was revoked"), "{ran:?}");
}

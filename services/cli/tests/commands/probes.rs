//! Health probes, and notifications to a service manager such as systemd.

use std::{os::unix::net::UnixDatagram, time::Duration};

use qmesh::{Identity, Node, RestartPolicy};
use qmesh_test_support::service_manager;
use tokio::time::Instant;

use crate::host::Host;

/// A fake service manager: its notification socket, and the socket's path.
struct Manager(UnixDatagram, String);

impl Manager {
    fn listen(host: &Host) -> Self {
        let path = host.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        Self(socket, path.to_str().unwrap().to_owned())
    }

    fn receive_one(&self) -> String {
        service_manager::next_notification(&self.0).expect("a notification arrives").trim().to_owned()
    }

    /// Collects the notifications that come within `time`.
    fn collect_for(&self, time: Duration) -> Vec<String> {
        let deadline = Instant::now() + time;
        let mut notifications = Vec::new();
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return notifications;
            }
            self.0.set_read_timeout(Some(remaining)).unwrap();
            let mut datagram = [0; 256];
            if let Ok(length) = self.0.recv(&mut datagram) {
                notifications.push(String::from_utf8(datagram[..length].to_vec()).unwrap().trim().to_owned());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_manager_gets_ready_watchdog_and_stopping_notifications() {
    let host = Host::new();
    let manager = Manager::listen(&host);
    let variables = [("NOTIFY_SOCKET", manager.1.as_str()), ("WATCHDOG_USEC", "300000")];
    let since = Instant::now();
    let node = host.start_with(&["serve", "clock.Clock"], &variables).await;
    assert_eq!(manager.receive_one(), "READY=1");
    // A notification arrives every 0.1 s. After a pause of the machine, several arrive at once, so the test
    // checks the median gap.
    let mut gaps = Vec::new();
    for _ in 0..20 {
        let before = Instant::now();
        assert_eq!(manager.receive_one(), "WATCHDOG=1");
        gaps.push(before.elapsed());
    }
    assert!(since.elapsed() > Duration::from_secs(1), "20 notifications in {:?}", since.elapsed());
    gaps.sort();
    assert!(gaps[10] < Duration::from_millis(200), "{gaps:?}");
    // A process that hangs sends no notifications.
    node.signal("STOP");
    manager.collect_for(Duration::from_millis(300));
    assert_eq!(manager.collect_for(Duration::from_secs(1)), [""; 0]);
    node.signal("CONT");
    manager.0.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    assert_eq!(manager.receive_one(), "WATCHDOG=1");
    node.signal("TERM");
    loop {
        match manager.receive_one().as_str() {
            "WATCHDOG=1" => {}
            last => break assert_eq!(last, "STOPPING=1"),
        }
    }
    assert_eq!(node.exited().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_watchdog_a_node_sends_no_periodic_notifications() {
    let host = Host::new();
    let manager = Manager::listen(&host);
    let node = host.start_with(&["serve", "clock.Clock"], &[("NOTIFY_SOCKET", &manager.1)]).await;
    assert_eq!(manager.receive_one(), "READY=1");
    assert_eq!(manager.collect_for(Duration::from_secs(1)), [""; 0]);
    node.signal("TERM");
    assert_eq!(node.exited().await, 0);
}

#[tokio::test]
async fn a_probe_distinguishes_ready_draining_and_stopped_nodes() {
    let host = Host::new();
    let dev = host.dev().await;
    let _other = host.start(&["serve", "echo.Echo", "--name", "other"]).await;
    let health = ["health", "--node", dev.url()];
    let report = host.json(&health).await;
    assert_eq!((&report["node"], &report["state"]), (&"dev".into(), &"ready".into()));
    // An open stream keeps the node in the draining state.
    let mut stream = host.spawn(&["call", "echo.Echo/repeat", "--node", "dev"]);
    stream.write_line("\"hello\"").await;
    assert_eq!(stream.read_line().await.as_deref(), Some("\"hello\""));
    dev.signal("TERM");
    host.eventually(&["nodes", "--node", "other"], |nodes| nodes.to_string().contains("draining")).await;
    let draining = host.run(&health).await;
    assert_eq!(host.run(&[&health[..], &["--live"]].concat()).await.code, 0, "a draining node is still live");
    let in_json = host.run(&[&health[..], &["-o", "json"]].concat()).await;
    let stream = stream.exited().await;
    assert_eq!(stream.code, 0, "{stream:?}");
    assert_eq!(draining.code, 1, "{draining:?}");
    assert!(draining.stderr.contains("the node is draining"), "{draining:?}");
    assert!(in_json.stderr.contains(r#""complaints":["the node is draining"]"#), "{in_json:?}");
    let url = dev.url().to_owned();
    assert_eq!(dev.exited().await, 0);
    assert_eq!(host.run(&["health", "--node", &url]).await.code, 3);
}

#[qmesh::service(name = "tests.Divider")]
trait Divider {
    async fn share(&mut self, parts: u32) -> u32;
}

struct DividesHundred;

impl Divider for DividesHundred {
    async fn share(&mut self, parts: u32) -> u32 {
        100 / parts
    }
}

#[tokio::test]
async fn the_liveness_probe_fails_when_a_service_has_failed_permanently() {
    let host = Host::new();
    let data_dir = host.path().join(".qmesh");
    let server = DividerServer::new(|| DividesHundred)
        .restart(RestartPolicy { intensity: 0, ..RestartPolicy::default() });
    let node = Node::builder("strict").identity(Identity::dev(&data_dir).unwrap()).data_dir(&data_dir);
    let node = node.serve(server).start().await.unwrap();
    let alive = host.run(&["health", "--live"]).await;
    assert_eq!((alive.code, alive.stdout.as_str()), (0, "strict is alive\n"), "{alive:?}");
    node.client::<DividerClient>().share(0_u32).await.unwrap_err();
    host.eventually(&["tree"], |tree| tree.to_string().contains(r#""failed""#)).await;
    let dead = host.run(&["health", "--live"]).await;
    assert!(dead.code == 1 && dead.stderr.contains("tests.Divider has failed permanently"), "{dead:?}");
    node.shutdown().await;
}

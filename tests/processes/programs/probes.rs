//! The probes of a program that blocks its only worker.

use qmesh::ServiceClient as _;
use qmesh_test_support::process::Subprocess;
use qmesh_tests::{cruncher::CruncherClient, secs, watch};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixDatagram},
    time::timeout,
};

use super::host::Host;

/// The host and the port in the URL that the program prints after `label`.
async fn printed_address(program: &mut Subprocess, label: &str) -> String {
    let line = program.wait_for_stderr(label).await;
    line.split_once("http://").unwrap().1.split('/').next().unwrap().to_owned()
}

async fn fetch(method: &str, address: &str, path: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
    let headers = "content-type: application/json\r\ncontent-length: 2\r\nconnection: close";
    let request = format!("{method} {path} HTTP/1.1\r\nhost: {address}\r\n{headers}\r\n\r\n{{}}");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{path}: {response}");
    response
}

#[tokio::test]
async fn probes_answer_while_a_handler_blocks_the_only_worker() {
    let host = Host::new("");
    let path = host.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    let variables = [
        ("TOKIO_WORKER_THREADS", "1"),
        ("NOTIFY_SOCKET", path.to_str().unwrap()),
        ("WATCHDOG_USEC", "900000"),
    ];
    let mut program =
        Subprocess::start(&mut host.command("cruncher", &["--metrics", "0", "--console", "0"], &variables));
    let console = printed_address(&mut program, "console: ").await;
    let metrics = printed_address(&mut program, "metrics: ").await;
    let caller = host.client("caller").await;
    watch::endpoints(&caller, "tests.Cruncher", 1).await;

    let probing = async {
        program.wait_for_stderr("tests.Cruncher/crunch").await;
        for path in ["/livez", "/readyz", "/metrics"] {
            fetch("GET", &metrics, path).await;
        }
        let findings = fetch("POST", &console, "/api/findings").await;
        assert!(findings.contains("tests.Cruncher/crunch"), "{findings}");
        let mut text = [0; 64];
        while manager.try_recv(&mut text).is_ok() {}
        let length = timeout(secs(5), manager.recv(&mut text)).await.unwrap().unwrap();
        assert_eq!(&text[..length], b"WATCHDOG=1\n");
    };
    let cruncher = caller.client::<CruncherClient>().by_key("any");
    tokio::select! {
        ended = cruncher.crunch(30).timeout(secs(40)) => panic!("the probes waited for the handler: {ended:?}"),
        () = probing => {}
    }
}

"""Checks a name that is also a tunnel, requests that a server declines, event streams in a drain, and more streams than a session has channels."""

import contextlib
import resource
import socket
import time
from collections import Counter
from http.client import HTTPConnection, HTTPResponse, IncompleteRead
from pathlib import Path

import pytest

from e2e.http.web import MIB, Web, ask
from e2e.support.ports import free_port
from e2e.support.processes import run
from e2e.support.waiting import PATIENCE, wait

# A server that declines every second request, by GOAWAY or by REFUSED_STREAM. It records the others.
DECLINING = """
const http2 = require("node:http2");
let count = 0;
http2.createServer().on("stream", (stream, headers) => {
  stream.on("error", () => {});
  if (headers[":path"] === "/ran") return stream.respond(), stream.end(String(count >> 1));
  if (++count % 2 === 0) return stream.respond(), stream.end("ok");
  if (headers[":path"] === "/refuse") return stream.close(http2.constants.NGHTTP2_REFUSED_STREAM);
  stream.session.goaway(0, stream.id - 2);
}).listen(process.argv[1], "127.0.0.1");
"""
# A server that allows 100 streams per connection, and never ends /feed.
LIMITED = """
require("node:http2").createServer({ settings: { maxConcurrentStreams: 100 } }).on("stream", (stream, headers) => {
  stream.on("error", () => {});
  stream.respond({ "content-type": "text/event-stream" }, { endStream: headers[":path"] !== "/feed" });
}).listen(process.argv[1], "127.0.0.1");
"""
STREAMS_MAX = 3072
OPEN_MAX = 3584


@pytest.fixture(scope="module", autouse=True)
def many_open_files() -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (2 * OPEN_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


def test_migration(mesh: Web) -> None:
    server = mesh.express()
    for number in range(3):
        mesh.expose(server, "mixed", "--name", f"tunnel-{number}")
    mesh.member(server, "mixed")
    port = mesh.forward("mixed", "--name", "to-mixed")
    wait("the HTTP instance", lambda: b"qmesh-caller" in ask(port, "GET", "/echo").body)
    statuses = Counter(ask(port, method, "/echo").status for method in ("GET", "POST") * 100)
    assert statuses == {200: 200}, f"beside tunnels: {statuses}"


def test_declined(mesh: Web) -> None:
    server = free_port()
    mesh.server("declining", server, "node", "-e", DECLINING, str(server))
    mesh.member(server, "declining", scheme="h2c")
    port = mesh.forward("declining", "--name", "to-declining")
    for path in ("/refuse", "/goaway") * 2:
        # A GOAWAY needs an earlier stream on its connection.
        before = int(ask(port, "GET", "/ran").body)
        response = ask(port, "POST", path)
        assert response.status == 200 and int(ask(port, "GET", "/ran").body) == before + 1, f"{path}: {response}"


def test_early_refusal(mesh: Web) -> None:
    """The server answers an upload at once, and closes its connection while the node still writes."""
    mesh.member(mesh.express(), "full")
    port = mesh.forward("full", "--name", "to-full")
    (mesh.files / "upload").write_bytes(bytes(8 * MIB))
    curl = ["curl", "-s", "--noproxy", "*", "-H", "Expect:", "--data-binary", f"@{mesh.files}/upload", "-o", "/dev/null", "-w", "%{http_code}"]
    statuses = Counter(run(*curl, f"http://127.0.0.1:{port}/full") for _ in range(40))
    assert statuses == {"413": 40}, f"refused uploads: {statuses}"


def test_full_h2c_connection(mesh: Web) -> None:
    server = free_port()
    mesh.server("limited", server, "node", "-e", LIMITED, str(server))
    mesh.member(server, "limited", scheme="h2c")
    port = mesh.forward("limited", "--name", "to-limited")
    with contextlib.ExitStack() as held:
        feeds = [held.enter_context(socket.create_connection(("127.0.0.1", port), PATIENCE)) for _ in range(120)]
        for feed in feeds:
            feed.sendall(b"GET /feed HTTP/1.1\r\nhost: limited.mesh\r\n\r\n")
        statuses = Counter(feed.recv(4096)[9:12] for feed in feeds)
        assert statuses == {b"200": 120}, f"more streams than a connection has: {statuses}"
        assert ask(port, "POST", "/", {"Host": "limited.mesh"}).status == 200, "a request beside them"


def test_drains(mesh: Web) -> None:
    """Stops a forwarder, a proxy, a gateway and an exposer. Each has a new subscription, and a POST whose events take 3 s."""

    def ticks(port: int, service: str, method: str, query: str = "") -> HTTPResponse:
        connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
        connection.request(method, f"/ticks{query}", headers={"Host": f"{service}.mesh", "Connection": "close"})
        return connection.getresponse()

    server = mesh.express()
    mesh.member(server, "staying")
    ports = [(way.port, way.service) for way in mesh.ways("staying")]
    nodes = mesh.running[-3:]
    nodes.append(mesh.member(server, "leaving"))
    ports.append((mesh.forward("leaving", "--name", "to-leaving", "--protocol", "http"), "leaving"))
    subscriptions = [ticks(port, service, "GET") for port, service in ports]
    results = [ticks(port, service, "POST", "?count=15") for port, service in ports]
    began = time.monotonic()
    for node in nodes:
        node.terminate()
    for subscription in subscriptions:
        # A cut subscription must not look complete.
        with pytest.raises((IncompleteRead, ConnectionResetError)):
            subscription.read()
    seconds = time.monotonic() - began
    assert seconds < 3, f"the subscriptions have ended after {seconds:.1f} s"
    for result in results:
        assert result.read().count(b"tick") == 15, "a POST has lost events"
    assert all(node.wait(10) == 0 for node in nodes), "a node has failed"
    print(f"a drain ends subscriptions after {seconds:.1f} s, and itself after {time.monotonic() - began:.1f} s")


def test_streams(mesh: Web) -> None:
    mesh.member(mesh.express(), "feeds")
    port = mesh.forward("feeds", "--name", "to-feeds")
    with contextlib.ExitStack() as clients:

        def subscribe(count: int, headers: str) -> Counter[bytes]:
            statuses = Counter[bytes]()
            for _ in range(count // 32):
                batch = [clients.enter_context(socket.create_connection(("127.0.0.1", port), PATIENCE)) for _ in range(32)]
                for client in batch:
                    client.sendall(f"GET /feed HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode())
                statuses.update(client.recv(4096)[9:12] for client in batch)
            return statuses

        seen = subscribe(STREAMS_MAX, "Accept: text/event-stream\r\n")
        assert seen == {b"200": STREAMS_MAX}, f"event streams: {seen}"
        for accept, status in (("text/event-stream", 503), ("*/*", 200)):
            response = ask(port, "GET", "/", {"Accept": accept, "qmesh-timeout-ms": "500"})
            assert response.status == status, f"beyond the limit, {accept} gets {response}"
        seen = subscribe(OPEN_MAX - STREAMS_MAX, "")
        assert seen == {b"200": OPEN_MAX - STREAMS_MAX}, f"unannounced streams: {seen}"
        response = ask(port, "GET", "/feed", {"qmesh-timeout-ms": "500"})
        assert response.status == 503, f"a stream beyond both limits: {response}"
        response = ask(port, "POST", "/work")
        assert response.status == 200 and Path(mesh.folder, "posts").exists(), f"a short request beside them: {response}"
    wait("the release of the streams", lambda: ask(port, "GET", "/", {"Accept": "text/event-stream"}).status == 200)

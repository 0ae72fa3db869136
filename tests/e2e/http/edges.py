#!/usr/bin/env python3
"""Checks a name that is also a tunnel, requests that a server declines, event streams in a drain, and more streams than a session has channels.

    edges.py QMESH
"""

import contextlib
import resource
import socket
import time
from collections import Counter
from http.client import HTTPConnection, HTTPResponse, IncompleteRead
from pathlib import Path

from web import MIB, PATIENCE, Web, ask, free_port, run, wait, web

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


def check_migration(here: Web) -> None:
    server = here.express()
    for number in range(3):
        here.expose(server, "mixed", "--name", f"tunnel-{number}")
    here.member(server, "mixed")
    port = here.forward("mixed", "--name", "to-mixed")
    wait("the HTTP instance", lambda: b"qmesh-caller" in ask(port, "GET", "/echo").body)
    statuses = Counter(ask(port, method, "/echo").status for method in ("GET", "POST") * 100)
    here.expect(statuses == {200: 200}, f"beside tunnels: {statuses}")


def check_declined(here: Web) -> None:
    server = free_port()
    here.member(here.server("declining", server, "node", "-e", DECLINING, str(server)), "declining", scheme="h2c")
    port = here.forward("declining", "--name", "to-declining")
    for path in ("/refuse", "/goaway") * 2:
        # A GOAWAY needs an earlier stream on its connection.
        before = int(ask(port, "GET", "/ran").body)
        response = ask(port, "POST", path)
        here.expect(response.status == 200 and int(ask(port, "GET", "/ran").body) == before + 1, f"{path}: {response}")


def check_early_refusal(here: Web) -> None:
    """The server answers an upload at once, and closes its connection while the node still writes."""
    here.member(here.express(), "full")
    port = here.forward("full", "--name", "to-full")
    (here.files / "upload").write_bytes(bytes(8 * MIB))
    curl = ["curl", "-s", "--noproxy", "*", "-H", "Expect:", "--data-binary", f"@{here.files}/upload", "-o", "/dev/null", "-w", "%{http_code}"]
    statuses = Counter(run(*curl, f"http://127.0.0.1:{port}/full") for _ in range(40))
    here.expect(statuses == {"413": 40}, f"refused uploads: {statuses}")


def check_full_h2c_connection(here: Web) -> None:
    server = free_port()
    here.member(here.server("limited", server, "node", "-e", LIMITED, str(server)), "limited", scheme="h2c")
    port = here.forward("limited", "--name", "to-limited")
    with contextlib.ExitStack() as held:
        feeds = [held.enter_context(socket.create_connection(("127.0.0.1", port), PATIENCE)) for _ in range(120)]
        for feed in feeds:
            feed.sendall(b"GET /feed HTTP/1.1\r\nhost: limited.mesh\r\n\r\n")
        statuses = Counter(feed.recv(4096)[9:12] for feed in feeds)
        here.expect(statuses == {b"200": 120}, f"more streams than a connection has: {statuses}")
        here.expect(ask(port, "POST", "/", {"Host": "limited.mesh"}).status == 200, "a request beside them")


def check_drains(here: Web) -> None:
    """Stops a forwarder, a proxy, a gateway and an exposer. Each has a new subscription, and a POST whose events take 3 s."""

    def ticks(port: int, service: str, method: str, query: str = "") -> HTTPResponse:
        connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
        connection.request(method, f"/ticks{query}", headers={"Host": f"{service}.mesh", "Connection": "close"})
        return connection.getresponse()

    server = here.express()
    here.member(server, "staying")
    ports = [(way.port, way.service) for way in here.ways("staying")]
    nodes = here.running[-3:]
    nodes.append(here.member(server, "leaving"))
    ports.append((here.forward("leaving", "--name", "to-leaving", "--protocol", "http"), "leaving"))
    subscriptions = [ticks(port, service, "GET") for port, service in ports]
    results = [ticks(port, service, "POST", "?count=15") for port, service in ports]
    began = time.monotonic()
    for node in nodes:
        node.terminate()
    for subscription in subscriptions:
        with contextlib.suppress(IncompleteRead, ConnectionResetError):
            here.expect(False, f"a cut subscription looks complete: {subscription.read()!r}")
    seconds = time.monotonic() - began
    here.expect(seconds < 3, f"the subscriptions have ended after {seconds:.1f} s")
    for result in results:
        here.expect(result.read().count(b"tick") == 15, "a POST has lost events")
    here.expect(all(node.wait(10) == 0 for node in nodes), "a node has failed")
    print(f"a drain ends subscriptions after {seconds:.1f} s, and itself after {time.monotonic() - began:.1f} s")


def check_streams(here: Web) -> None:
    here.member(here.express(), "feeds")
    port = here.forward("feeds", "--name", "to-feeds")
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
        here.expect(seen == {b"200": STREAMS_MAX}, f"event streams: {seen}")
        for accept, status in (("text/event-stream", 503), ("*/*", 200)):
            response = ask(port, "GET", "/", {"Accept": accept, "qmesh-timeout-ms": "500"})
            here.expect(response.status == status, f"beyond the limit, {accept} gets {response}")
        seen = subscribe(OPEN_MAX - STREAMS_MAX, "")
        here.expect(seen == {b"200": OPEN_MAX - STREAMS_MAX}, f"unannounced streams: {seen}")
        response = ask(port, "GET", "/feed", {"qmesh-timeout-ms": "500"})
        here.expect(response.status == 503, f"a stream beyond both limits: {response}")
        response = ask(port, "POST", "/work")
        here.expect(response.status == 200 and Path(here.folder, "posts").exists(), f"a short request beside them: {response}")
    wait("the release of the streams", lambda: ask(port, "GET", "/", {"Accept": "text/event-stream"}).status == 200)


def main() -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (2 * OPEN_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    with web() as here:
        check_migration(here)
        check_declined(here)
        check_early_refusal(here)
        check_full_h2c_connection(here)
        check_drains(here)
        check_streams(here)


if __name__ == "__main__":
    main()

"""Holds 10,000 idle connections at a gateway with default settings, and reaches the limits of `--limit`.

Each limit must be in the log, in `doctor` and in the metric, and the health path must answer meanwhile.
The limits of services, of calls between nodes and of forwarders have Rust tests in virtual time.
"""

import contextlib
import json
import re
import select
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from e2e.gateway import memory_clients as clients
from e2e.gateway.servers import GatewayMesh, listening
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE, wait

pytestmark = pytest.mark.usefixtures("many_files")

IDLE_CONNECTIONS = 10_000
HTTP2_STREAMS = 600
HEALTH = b"GET /qmesh/health HTTP/1.1\r\nhost: localhost\r\n\r\n"
SERVE = ("serve", "echo.Echo", "clock.Clock")
SAY = ("/echo.Echo/Say", b'{"text":"hi"}')
TICKS = ("/clock.Clock/Ticks", b'{"every_ms":60000}')


class Node:
    """The node under test, and the connections that it holds."""

    def __init__(self, mesh: GatewayMesh, held: contextlib.ExitStack) -> None:
        self.mesh = mesh
        self.held = held
        self.ports: dict[str, int] = {}
        self.log = Path()

    def start(self, *words: str, limits: str = "", ports: tuple[str, ...] = (), files: str = "1024:") -> None:
        self.ports = {name: free_port() for name in ("gateway", "metrics", *ports)}
        prefixes = {"qtalk": "tcp://127.0.0.1:"}
        flags = [f"--{name}={prefixes.get(name, '')}{port}" for name, port in self.ports.items()]
        flags += ["--without-proof=anonymous", "--gateway-allow=*", "--call-timeout=1m"]
        flags += [f"--data-dir={self.mesh.data_dir}", *(f"--limit={limit}" for limit in limits.split())]
        process = self.mesh.start(f"node-{self.ports['gateway']}", "prlimit", f"--nofile={files}", self.mesh.qmesh, *words, *flags)
        self.log = self.mesh.log_of(process)
        for name in self.ports.keys() - {"qight"}:
            listening(process, self.ports[name])

    def connect(self, port: str = "gateway") -> socket.socket:
        return self.held.enter_context(clients.connect(self.ports[port]))

    def send(self, path: str, body: bytes) -> socket.socket:
        connection = self.connect()
        connection.sendall(clients.http_head(path, "application/json", len(body)) + body)
        return connection

    def call(self, path: str, body: bytes) -> int:
        return status(self.send(path, body))

    def metric(self, pattern: str) -> int:
        text = clients.request(self.ports["metrics"], "GET", "/metrics")[1].decode()
        return sum(map(int, re.findall(rf"^qmesh_{pattern}\S* (\d+)", text, re.MULTILINE)))

    def reaches(self, limit: str) -> None:
        wait(f"the metric of {limit}", lambda: self.metric(rf'limit_reached\S*qmesh_limit="{limit}"'))
        assert clients.request(self.ports["gateway"], "GET", "/qmesh/health")[0] == 200, "the health"

    def reports(self, *limits: str) -> None:
        for limit in limits:
            self.reaches(limit)
        findings = self.mesh.attempt("doctor", "-o", "json", timeout=PATIENCE).stdout
        for text in (findings, self.log.read_text()):
            assert [limit for limit in limits if f"{limit}=N" not in text] == [], f"limits missing in {text}"


@pytest.fixture
def node(mesh: GatewayMesh) -> Iterator[Node]:
    with contextlib.ExitStack() as held:
        yield Node(mesh, held)
        # A drain would wait for the long polls.
        for process in mesh.running:
            process.kill()


def status(connection: socket.socket) -> int:
    return int(connection.recv(4096)[9:12])


def is_closed(connection: socket.socket) -> bool:
    with contextlib.suppress(ConnectionError):
        return not connection.recv(1)
    return True


def test_idle_connections(node: Node) -> None:
    node.start(*SERVE)
    for _ in range(IDLE_CONNECTIONS // 100):
        batch = [node.connect() for _ in range(100)]
        for connection in batch:
            connection.sendall(HEALTH)
        assert set(map(status, batch)) == {200}, "the statuses"
    assert node.call(*SAY) == 200, "a call beside them"
    assert node.metric("gateway_connections(?!_)") == IDLE_CONNECTIONS + 1, "the open connections"
    assert node.metric("limit_reached") == 0, "the limits reached"


def test_connections(node: Node) -> None:
    node.start(*SERVE, limits="gateway.connections=4")
    assert [node.call(*SAY) for _ in range(6)] == [200] * 6, "calls that leave idle connections"
    assert [node.call(*TICKS) for _ in range(6)] == [200] * 4 + [503] * 2, "streams"
    node.reports("gateway.connections")


def test_descriptors(node: Node) -> None:
    node.start(*SERVE, files="160:160")
    assert {node.call(*SAY) for _ in range(200)} == {200}, "calls that leave idle connections"
    assert [node.call(*TICKS) for _ in range(100)] == [200] * 96 + [503] * 4, "streams"
    assert set(map(status, [node.send(*SAY) for _ in range(120)])) == {503}, "more clients than spare files"
    node.reports("descriptors")


def test_memory(node: Node) -> None:
    node.start(*SERVE, limits="memory_mib=1")
    assert {node.call(*TICKS) for _ in range(40)} == {200, 429}, "streams"
    node.reaches("memory_mib")


def test_calls(node: Node) -> None:
    limits = [f"gateway.{name}" for name in ("calls", "streams", "websockets", "session_calls", "bodies_mib")]
    node.start(*SERVE, limits=",".join(f"{limit}=1" for limit in limits))
    large = json.dumps({"text": "x" * (2 << 20)}).encode()
    assert clients.request(node.ports["gateway"], "POST", SAY[0], large)[0] == 503, "a large call"
    assert [node.call(*TICKS) for _ in range(2)] == [200, 503], "streams"
    browser = node.connect()
    assert [clients.open_browser(browser), clients.open_browser(node.connect())] == [True, False], "sessions"
    wait_a_minute = b"\x05\x01\x6bclock.Clock\x64wait\xf4\x00\xf6\xf6\xf6\xa0\xa1\x66millis\x19\xea\x60"
    browser.sendall(clients.websocket_frame(wait_a_minute, binary=True))
    wait("the browser's call", lambda: node.metric("gateway_calls_active"))
    assert node.call(*SAY) == 503, "another call"
    node.reports(*limits)


def test_http2(node: Node) -> None:
    node.start(*SERVE, limits=f"http2.waiting={HTTP2_STREAMS}")
    channel: Any = node.held.enter_context(grpc.insecure_channel(f"127.0.0.1:{node.ports['gateway']}"))
    watch = channel.unary_stream("/grpc.health.v1.Health/Watch")
    streams = [watch(b"") for _ in range(HTTP2_STREAMS - 1)]
    for stream in streams:
        next(stream)
    channel.unary_unary(SAY[0])(b"", timeout=PATIENCE)
    last = watch(b"")
    next(last)
    say = channel.unary_unary(SAY[0])
    wait("a refusal", lambda: say.future(b"", timeout=PATIENCE).code() == grpc.StatusCode.UNAVAILABLE)
    channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=PATIENCE)
    node.reports("http2.waiting")
    last.cancel()
    wait("a call", lambda: say.future(b"", timeout=PATIENCE).code() == grpc.StatusCode.OK)
    assert all(stream.is_active() for stream in streams), "the other streams continue"


def test_qtalk(node: Node) -> None:
    limits = ["gateway.connections", "gateway.requests_per_connection", "gateway.sessions_mib"]
    node.start(*SERVE, limits=" ".join(f"{limit}=1" for limit in limits), ports=("qtalk", "gopherpipe"))
    clients.qtalk_send(node.connect("qtalk"), clients.qtalk_call(b"clock.Clock.Wait", b"[60000]"))
    node.connect("gopherpipe").sendall(b"\x01" + (1 << 20).to_bytes(4) + bytes(1 << 20))
    assert is_closed(node.connect("qtalk")), "a second session is closed"
    node.reports(*limits)


def test_messages(node: Node) -> None:
    limits = "nats.connections=4 nats.calls=6 nats.calls_per_connection=2 qight.connections=1"
    node.start("mailbox", "serve", limits=limits, ports=("nats", "qight"))
    body = b'{"mailbox":"anonymous","wait_ms":60000}'
    polls = b"SUB reply 1\r\n" + b"PUB mailbox.Messages.Fetch reply %d\r\n%s\r\n" % (len(body), body) * 3
    for refusals in (1, 2):
        replies = clients.nats(node.connect("nats"), polls, replies=refusals)
        assert b"too many calls" in replies, f"a refusal in {replies!r}"
    with pytest.raises(ConnectionError):
        clients.nats(node.connect("nats"), b"")
    with pytest.raises(ConnectionError), clients.quic_streams(node.ports["qight"], "qight", b"", 2, 0):
        pytest.fail("a second Qight client is served")
    node.reports("nats.connections", "nats.calls", "nats.calls_per_connection", "qight.connections")


def test_qight_commands(node: Node) -> None:
    node.start("mailbox", "serve", limits="qight.commands_per_connection=1", ports=("qight",))
    with clients.quic_streams(node.ports["qight"], "qight", b"HELLO", 1, 2) as read_last:
        assert b"commands_per_connection=1" in read_last(), "the second command is refused"
        node.reports("qight.commands_per_connection")


def test_tunnel(node: Node) -> None:
    server = node.held.enter_context(socket.create_server(("127.0.0.1", 0)))
    address = f"tcp://127.0.0.1:{server.getsockname()[1]}"
    node.mesh.spawn("expose", address, "--as", "sink")
    node.start("forward", "sink", limits="tcp.connections=1", ports=("port",))
    # The server never closes. The connections of a burst race for the only place.
    waiting = select.poll()
    for _ in range(2):
        waiting.register(node.connect("port"), select.POLLRDHUP)
    assert bool(waiting.poll(PATIENCE * 1000)), "a further connection is closed"
    node.reports("tcp.connections")


def test_channels(node: Node) -> None:
    node.start(*SERVE, limits="session.channels=8")
    front = Node(node.mesh, node.held)
    front.start("serve", "echo.Echo")
    wait("the other node's service", lambda: front.call("/clock.Clock/Now", b"{}") == 200)
    streams = [front.send(*TICKS) for _ in range(8)]
    node.reaches("session.channels")
    for stream in streams:
        stream.close()
    node.reports("session.channels")


def test_operators(node: Node) -> None:
    limits = "metrics.connections=2 console.connections=3 console.requests=1"
    node.start(*SERVE, limits=limits, ports=("console",))
    for port, path in (("metrics", "/livez"), ("console", "/")):
        for _ in range(4):
            node.connect(port)
        assert clients.request(node.ports[port], "GET", path)[0] == 200, f"{path} beside idle connections"
    for _ in range(2):
        node.connect("console").sendall(clients.http_head("/api/ask", "application/json", 1))
    node.reports("metrics.connections", "console.connections", "console.requests")


def test_workers(node: Node) -> None:
    flags = ["--default-name=app", "--workers-tcp", "--limit=host.workers=1,host.calls_per_worker=1"]
    node.log = node.mesh.log_of(node.mesh.spawn("host", *flags))
    wait("the host's address", lambda: '"token"' in node.log.read_text())
    host = json.loads(next(line for line in node.log.read_text().splitlines() if '"token"' in line))
    node.ports["workers"] = int(host["tcp"].rsplit(":", 1)[1])
    token = host["token"].encode()
    hello = b"\x92\x01\x85\xa7version\x01\xa8language\xa6python\xa3pid\x01\xa9linger_ms\x00"
    frames = [hello + b"\xa5token\xd9%c%s" % (len(token), token)]
    frames += [b"\x97\x03%c\xa8a.Absent\xa1m\xc0\x80\x80" % number for number in (1, 3)]
    node.connect("workers").sendall(b"".join(len(frame).to_bytes(4) + frame for frame in frames))
    wait("the refusal of a call", lambda: "host.calls_per_worker=N" in node.log.read_text())
    assert is_closed(node.connect("workers")), "a second worker is disconnected"
    wait("its refusal", lambda: "host.workers=N" in node.log.read_text())

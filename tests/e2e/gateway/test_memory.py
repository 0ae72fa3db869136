"""Nodes that are limited to 512 MiB survive every kind of load on every listener, and keep answering small calls.

Each load would make a node hold far more than its limit. The slow loads have the marker `long`, and so have the gateway's
loads with the service on another node. They and `--full` use four times as many clients.
"""

import contextlib
import functools
import gzip
import json
import re
import socket
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import pytest

from e2e.gateway import memory_clients as clients
from e2e.gateway.servers import GatewayMesh, Server, listening, wait_for_service
from e2e.support.ports import free_port
from e2e.support.processes import python
from e2e.support.waiting import wait

pytestmark = pytest.mark.usefixtures("many_files")

MEMORY_LIMIT = 512 << 20
TEXT = b"x" * 4_000_000
SAY = b'{"text":"%s"}' % TEXT
# Parses into a tree of more than 100 times its size.
NESTED = b"[%s0]" % (b"[[[[[[[[0]]]]]]]]," * 220_000)
OPEN = ("--without-proof", "anonymous")


@dataclass
class Node:
    """A process under the memory limit, and its ports by protocol."""

    process: subprocess.Popen[bytes]
    ports: dict[str, int]

    def metric(self, name: str) -> int:
        text = clients.request(self.ports["metrics"], "GET", "/metrics")[1].decode()
        found = re.search(rf"^qmesh_budget_{name}\S* (\d+)", text, re.MULTILINE)
        assert found, f"no metric {name}"
        return int(found[1])

    def status_mib(self, name: str) -> int:
        with open(f"/proc/{self.process.pid}/status") as status:
            return next(int(line.split()[1]) >> 10 for line in status if line.startswith(name))

    def answers_a_small_call(self) -> None:
        assert clients.request(self.ports["gateway"], "POST", "/echo.Echo/Say", b'{"text":"hi"}') == (200, b'"hi"'), "a small call"


@dataclass
class Load:
    """The node under test, and the connections that keep it loaded."""

    node: Node
    mesh: GatewayMesh
    clients: int
    held: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)

    def connect(self, protocol: str = "gateway") -> socket.socket:
        return self.held.enter_context(clients.connect(self.node.ports[protocol]))

    def each(self, protocol: str = "gateway", times: int = 1) -> Iterator[socket.socket]:
        return (self.connect(protocol) for _ in range(self.clients * times))


def start(mesh: GatewayMesh, *words: str, protocols: tuple[str, ...] = (), files: str = "1024:") -> Node:
    ports = {protocol: free_port() for protocol in ("gateway", "metrics", *protocols)}
    special = {"qtalk": "--qtalk=tcp://127.0.0.1:{}", "peer": "--qtalk=tcp://127.0.0.1:{}?as=peer", "quic": "--qtalk=quic://127.0.0.1:{}?as=peer"}
    flags = [special.get(name, f"--{name}={{}}").format(port) for name, port in ports.items()]
    limits = ("prlimit", f"--data={MEMORY_LIMIT}", f"--nofile={files}")
    process = mesh.start(f"node-{ports['gateway']}", *limits, mesh.qmesh, *words, *flags, *OPEN, "--gateway-allow", "*", "--data-dir", mesh.data_dir)
    wait_for_service(listening(process, ports["gateway"]), "echo.Echo")
    for protocol in {"nats", "port"} & ports.keys():
        listening(process, ports[protocol])
    return Node(process, ports)


def nested_variables(load: Load) -> None:
    body = b'{"query":"{services}","variables":{"unused":%s}}' % NESTED
    status, answer = clients.request(load.node.ports["gateway"], "POST", "/graphql", body)
    assert (status, json.loads(answer)["errors"][0]["extensions"]["code"]) == (413, "RESOURCE_EXHAUSTED"), "over HTTP"
    connection = load.connect()
    clients.open_graphql(connection)
    connection.sendall(clients.websocket_frame(b'{"type":"subscribe","id":"1","payload":%s}' % body))
    assert json.loads(clients.read_websocket(connection))["payload"][0]["extensions"]["code"] == "RESOURCE_EXHAUSTED", "over a WebSocket"


def oversized_body(load: Load) -> None:
    assert clients.request(load.node.ports["gateway"], "POST", "/echo.Echo/Say", TEXT * 8)[0] == 413, "the status"


def large_calls(load: Load) -> None:
    def call(_: int) -> object:
        status, answer = clients.request(load.node.ports["gateway"], "POST", "/echo.Echo/Say", SAY)
        return "answered" if status == 200 else (status, *(json.loads(answer)[key] for key in ("code", "outcome")))

    with ThreadPoolExecutor(load.clients) as threads:
        results = Counter(threads.map(call, range(load.clients)))
    assert set(results) == {"answered", (429, "RESOURCE_EXHAUSTED", "not_executed")}, f"the results, {results}"


def unfinished(path: str, media_type: str, start: bytes) -> Callable[[Load], None]:
    def load_with(load: Load) -> None:
        for connection in load.each():
            clients.send_until_refused(connection, clients.http_head(path, media_type, len(start + TEXT) + 1) + start, TEXT)

    return load_with


def unread_answers(load: Load) -> None:
    for connection in load.each():
        clients.send_until_refused(connection, clients.http_head("/echo.Echo/Say", "application/json", len(SAY)), SAY)
        connection.recv(1, socket.MSG_PEEK)


def stalled_streams(item_bytes: int, items: int, connections: int) -> Callable[[Load], None]:
    """Streams whose compressed items are echoed to a client that never reads them."""

    def load_with(load: Load) -> None:
        messages = clients.envelope(gzip.compress(b'{"value":"%s"}' % TEXT[:item_bytes]), compressed=True) * items
        for _ in range(connections * load.clients // 150):
            connection = clients.Http2(load.connect())
            for _ in range(200):
                connection.call("/echo.Echo/Repeat", messages)
            connection.ping()

    return load_with


def silent_requests(load: Load) -> None:
    """HTTP/2 requests with large heads, whose bodies never arrive. They use up their address's share, but no other's."""
    for _ in range(load.clients):
        with contextlib.suppress(ConnectionError):
            connection = clients.Http2(load.held.enter_context(clients.connect(load.node.ports["gateway"], source="127.0.0.2")))
            for _ in range(100):
                connection.call("/echo.Echo/Say", b"", padding=True)
            connection.ping()


def announced_frames(open_socket: Callable[[socket.socket], bool]) -> Callable[[Load], None]:
    def load_with(load: Load) -> None:
        for connection in load.each():
            assert open_socket(connection), "the upgrade"
            connection.sendall(clients.websocket_frame(TEXT)[:100])

    return load_with


def used_websockets(load: Load) -> None:
    """Sockets that stay open after one large message."""
    ping = clients.websocket_frame(b'{"type":"ping","payload":%s}' % SAY)
    for connection in load.each():
        clients.open_graphql(connection)
        connection.sendall(ping)
        assert clients.read_websocket(connection) == b'{"type":"pong"}', "the reply"


def many_websockets(load: Load) -> None:
    """More than the soft limit on open files allows, and as many as the budget admits. Large calls still pass."""
    opened = 0
    while opened < 4096 and clients.open_graphql(load.connect()):
        opened += 1
    assert 1700 < opened <= 1820, f"{opened} WebSockets fill half of the budget"
    body = b'{"text":"%s"}' % TEXT[:1_000_000]
    assert clients.request(load.node.ports["gateway"], "POST", "/echo.Echo/Say", body)[0] == 200, "a large call"


def busy_uploads(load: Load) -> None:
    """Uploads that stay open after their handlers have read 64 items of 8 KiB each."""
    items = b'"%s"\n' % TEXT[:8189] * 64
    connections = [load.connect() for _ in range(300)]
    for connection in connections:
        connection.sendall(clients.http_head("/echo.Echo/Count", "application/jsonl", len(items) + 3) + items)
        # Do not outrun the node: uploads with unread items are charged.
        load.node.answers_a_small_call()
        wait("the release of the items", lambda: load.node.metric("used") < 24 << 20)
    for connection in connections:
        connection.sendall(b'""\n')
        response = clients.read_exactly(connection, 12) + connection.recv(4096)
        assert response[:12] == b"HTTP/1.1 200", f"the status of {response!r}"


def idle_qtalk_channels(load: Load) -> None:
    for connection in load.each("peer"):
        with contextlib.suppress(ConnectionError):
            clients.open_qtalk_channels(connection, 512)
    wait("the charge for the channels", lambda: load.node.metric("used") > 48 << 20)
    doctor = load.mesh.attempt("doctor", "-o", "json")
    assert "budget_exhausted" in [finding["kind"] for finding in json.loads(doctor.stdout)["findings"]], "doctor's finding"


def ask_lab(load: Load, reply: str, method: str = "Ask") -> object:
    media_type = "application/json" if method == "Ask" else "application/jsonl"
    status, answer = clients.request(load.node.ports["gateway"], "POST", f"/lab.v1.Lab/{method}", b'{"text":"%s"}\n' % reply.encode(), media_type)
    return "answered" if status == 200 else json.loads(answer)["code"]


def expanding_answer(load: Load) -> None:
    """An answer of 15 MB that has 90 MB as JSON is never written."""
    before = load.node.status_mib("VmHWM")
    assert ask_lab(load, "escaped") == "RESOURCE_EXHAUSTED", "the result"
    growth = load.node.status_mib("VmHWM") - before
    assert growth < 80, f"the peak has grown by {growth} MiB, which is less than the JSON"


def expanding_answer_for_a_json_caller(load: Load) -> None:
    """For the CLI, the import itself converts to JSON. Its 60 MB fit into the budget only while that is free."""
    unfinished("/echo.Echo/Say", "application/json", b'{"text":"')(load)
    error = load.mesh.attempt("call", "lab.v1.Lab/Ask", '{"request":{"text":"escaped_less"}}').stderr
    assert "memory budget" in " ".join(error.split()), f"the budget has stopped the conversion: {error}"


def unread_remote_uploads(service: Node, load: Load) -> None:
    """Uploads that fit into the queues of the service's node, so that the gateway never sees them stall."""
    # Not compressed, since the import would then compress too, and never fill the server's window.
    items = b'{"text":"%s"}\n' % TEXT[:50_000] * 9
    head = clients.http_head("/lab.v1.Lab/Collect", "application/jsonl", len(items) + 1)
    before = service.status_mib("VmRSS")
    for batch in range(load.clients // 15):
        for _ in range(20):
            clients.send_until_refused(load.connect(), head, items)
        time.sleep(0.2 if batch else 2)
        if not batch:
            assert load.node.metric("used") > 20 * 150_000, "the first uploads are still charged"
            assert service.metric("used") > 20 * 50_000, "the import charges the items that it has taken"
    growth = service.status_mib("VmRSS") - before
    assert growth < 200, f"the service's node has grown by {growth} MiB, which is less than the uploads"


def first_large_answers(load: Load, method: str = "Ask") -> None:
    """The calls are admitted before the gateway has seen an answer of the method."""
    with ThreadPoolExecutor(150) as threads:
        results = Counter(threads.map(lambda _: ask_lab(load, "large", method), range(150)))
    assert set(results) - {"RESOURCE_EXHAUSTED"} == {"answered"}, f"the results, {results}"


def stalled_imported_streams(load: Load) -> None:
    for reply in ("item", "large"):
        body = b'{"text":"%s"}' % reply.encode()
        connections = [load.connect() for _ in range(150)]
        for connection in connections:
            connection.sendall(clients.http_head("/lab.v1.Lab/Tail", "application/json", len(body)) + body)
        for connection in connections:
            connection.recv(1, socket.MSG_PEEK)
        time.sleep(3)
        load.node.answers_a_small_call()
        if reply == "item":
            load.held.close()


def send_qtalk_calls(load: Load, missing: int) -> None:
    """The node closes a connection that does not fit into its budget."""
    sent, call = 0, clients.qtalk_call(b"echo.Echo.Say", b'["%s"]' % TEXT)
    for connection in load.each("qtalk"):
        with contextlib.suppress(ConnectionError):
            clients.qtalk_send(connection, call[: len(call) - missing])
            sent += 1
    assert sent >= 10, f"only {sent} qtalk connections were served"


def unfinished_qtalk_frames(load: Load) -> None:
    send_qtalk_calls(load, missing=1)


def unread_qtalk_answers(load: Load) -> None:
    send_qtalk_calls(load, missing=0)


def unread_small_qtalk_answers(load: Load) -> None:
    call = clients.qtalk_call(b"echo.Echo.Say", b'["%s"]' % TEXT[:100])
    for _ in range(load.clients // 4):
        with contextlib.suppress(ConnectionError):
            clients.open_qtalk_channels(load.connect("peer"), 256, call)
    wait("the charge for the answers", lambda: load.node.metric("used") > 48 << 20)


def data_after_qtalk_calls(load: Load) -> None:
    """Data that follows a running call is discarded, so the channel's window never fills."""
    call = clients.qtalk_call(b"clock.Clock.Wait", b"[10000]") + TEXT[:500_000]
    # What is read together with a call stays charged, so more sessions would not fit.
    for _ in range(150):
        assert clients.qtalk_send(load.connect("qtalk"), call), "all data was sent before the response"


def gaps_in_quic_streams(port: str, protocol: str, streams: int, stream_bytes: int) -> Callable[[Load], None]:
    """QUIC buffers these streams, and never passes them on."""

    def load_with(load: Load) -> None:
        load.held.enter_context(clients.quic_streams(load.node.ports[port], protocol, TEXT[:stream_bytes], clients=5, streams=streams, gap=True))
        wait("the charge for the buffers", lambda: load.node.metric("used") > 5 * streams * stream_bytes)

    return load_with


def unfinished_gopherpipe_frames(load: Load) -> None:
    for connection in load.each("gopherpipe"):
        connection.sendall(b"\x01" + (len(TEXT) + 1).to_bytes(4) + TEXT)


def unfinished_nats_messages(load: Load) -> None:
    for connection in load.each("nats", times=1 if load.clients > 150 else 4):
        clients.send_until_refused(connection, b"PUB news 1000001\r\n", TEXT[:1_000_000], expects_greeting=True)


def slow_nats_subscribers(load: Load) -> None:
    for connection in load.each("nats"):
        clients.nats(connection, b"SUB news 1\r\n")
    clients.nats(load.connect("nats"), b"PUB news 50000\r\n%s\r\n" % TEXT[:50_000] * 300)


def nested_nats_requests(load: Load) -> None:
    payload = b'{"text":"hi","unused":[%s0]}' % (b'{"":{"":{"":{"":0}}}},' * 45_000)
    replies = clients.nats(load.connect("nats"), b"SUB reply 1\r\n" + b"PUB echo.Echo.Say reply %d\r\n%s\r\n" % (len(payload), payload) * 20, replies=20)
    assert replies.count(b"Nats-Service-Error-Code: 400") == 20, "the rejections"


def unfinished_qight_commands(load: Load) -> None:
    load.held.enter_context(clients.quic_streams(load.node.ports["qight"], "qight", b"SEND" + TEXT, clients=40, streams=4))


def stalled_tunnels(server: socket.socket, load: Load) -> None:
    """The server never reads, so every connection fills its windows at both ends."""
    load.held.callback(server.close)
    connections = [load.connect("port") for _ in range(1000)]
    for _ in range(5):
        for connection in connections:
            with contextlib.suppress(ConnectionError, BlockingIOError):
                connection.setblocking(False)
                connection.send(TEXT[:500_000])
        time.sleep(1)


GATEWAY = {
    "nested_variables": nested_variables,
    "oversized_body": oversized_body,
    "large_calls": large_calls,
    "unfinished_bodies": unfinished("/echo.Echo/Say", "application/json", b'{"text":"'),
    "unfinished_lines": unfinished("/echo.Echo/Count", "application/jsonl", b'"'),
    "unfinished_messages": unfinished("/echo.Echo/Count", "application/connect+json", b"\0" + (len(TEXT) + 1).to_bytes(4)),
    "unread_answers": unread_answers,
    "many_websockets": many_websockets,
    "announced_graphql_frames": announced_frames(clients.open_graphql),
    "announced_browser_frames": announced_frames(clients.open_browser),
    "unfinished_qtalk_frames": unfinished_qtalk_frames,
    "data_after_qtalk_calls": data_after_qtalk_calls,
    "unfinished_gopherpipe_frames": unfinished_gopherpipe_frames,
}
SLOW_GATEWAY = {
    "stalled_large_items": stalled_streams(len(TEXT), items=3, connections=1),
    "stalled_small_items": stalled_streams(50_000, items=30, connections=2),
    "silent_requests": silent_requests,
    "used_websockets": used_websockets,
    "unread_qtalk_answers": unread_qtalk_answers,
    "unread_small_qtalk_answers": unread_small_qtalk_answers,
    "idle_qtalk_channels": idle_qtalk_channels,
    "busy_uploads": busy_uploads,
}
QUIC = {
    "unfinished_qight_commands": unfinished_qight_commands,
    "gaps_in_qight_commands": gaps_in_quic_streams("qight", "qight", streams=3, stream_bytes=600_000),
    "gaps_in_qtalk_calls": gaps_in_quic_streams("quic", "qtalk-quic", streams=10, stream_bytes=200_000),
}
IMPORT: dict[str, Callable[[Load], None]] = {"expanding_answer": expanding_answer}
SLOW_IMPORT: dict[str, Callable[[Load], None]] = {
    "expanding_answer_for_a_json_caller": expanding_answer_for_a_json_caller,
    "first_large_answers": first_large_answers,
    "stalled_imported_streams": stalled_imported_streams,
}
MESSAGES: dict[str, Callable[[Load], None]] = {
    load.__name__: load for load in (unfinished_nats_messages, slow_nats_subscribers, nested_nats_requests)
}


@pytest.fixture(scope="module")
def mesh() -> Iterator[GatewayMesh]:
    with GatewayMesh() as mesh:
        yield mesh


@pytest.fixture(scope="module")
def local(mesh: GatewayMesh) -> Node:
    """The node with `echo.Echo`, which the others need for their small calls."""
    return start(mesh, "serve", "echo.Echo", "clock.Clock", protocols=("qtalk", "peer", "gopherpipe"))


@pytest.fixture(scope="module")
def remote(mesh: GatewayMesh, local: Node) -> Node:
    return start(mesh, "mailbox", "serve", protocols=("qtalk", "peer", "gopherpipe", "nats", "qight", "quic"))


@pytest.fixture(scope="module")
def importer(mesh: GatewayMesh, local: Node) -> Node:
    port = free_port()
    mesh.server("lab", port, *python("e2e.gateway.memory_server"), str(port))
    node = start(mesh, "import", f"grpc://127.0.0.1:{port}/lab.v1.Lab", "--call-timeout", "1m")
    wait_for_service(Server(node.process, node.ports["gateway"]), "lab.v1.Lab")
    return node


@pytest.fixture
def load_on(mesh: GatewayMesh, full: bool, request: pytest.FixtureRequest) -> Callable[[Node], Load]:
    is_long = full or request.node.get_closest_marker("long")
    return lambda node: Load(node, mesh, 600 if is_long else 150)


def slow(loads: Iterable[str]) -> list[object]:
    return [pytest.param(name, marks=pytest.mark.long) for name in loads]


def survive(name: str, apply: Callable[[Load], None], load: Load, *others: Node) -> None:
    started, node = time.monotonic(), load.node
    with load.held:
        apply(load)
        for each in (node, *others):
            assert each.process.poll() is None, f"the exit status under {name}"
            each.answers_a_small_call()
        reserved, data = node.metric("used") >> 20, node.status_mib("VmData")
    # Parked browser sessions stay for a minute.
    wait(f"the release of memory after {name}", lambda: node.metric("used") < (1 << 20) + load.clients * (64 << 10))
    peak, seconds = node.status_mib("VmHWM"), time.monotonic() - started
    print(f"{name}: {reserved} MiB reserved, {data} MiB of data, {peak} MiB at most resident, {seconds:.1f} s", flush=True)


@pytest.mark.parametrize("name", [*GATEWAY, *slow(SLOW_GATEWAY)])
def test_a_gateway_beside_its_service(load_on: Callable[[Node], Load], local: Node, name: str) -> None:
    survive(name, (GATEWAY | SLOW_GATEWAY)[name], load_on(local))


@pytest.mark.parametrize("name", MESSAGES)
def test_a_nats_port(load_on: Callable[[Node], Load], remote: Node, local: Node, name: str) -> None:
    survive(name, MESSAGES[name], load_on(remote), local)


@pytest.mark.parametrize("name", [*IMPORT, *slow(SLOW_IMPORT)])
def test_an_import(load_on: Callable[[Node], Load], importer: Node, name: str) -> None:
    survive(name, (IMPORT | SLOW_IMPORT)[name], load_on(importer))


@pytest.mark.parametrize("name", slow(GATEWAY | SLOW_GATEWAY | QUIC))
def test_a_gateway_on_another_node(load_on: Callable[[Node], Load], remote: Node, local: Node, name: str) -> None:
    survive(name, (GATEWAY | SLOW_GATEWAY | QUIC)[name], load_on(remote), local)


@pytest.mark.long
def test_uploads_to_an_import_on_another_node(load_on: Callable[[Node], Load], remote: Node, importer: Node) -> None:
    wait_for_service(Server(remote.process, remote.ports["gateway"]), "lab.v1.Lab")
    unread = functools.partial(unread_remote_uploads, importer)
    survive("unread_remote_uploads", unread, load_on(remote), importer)
    answered = functools.partial(first_large_answers, method="Collect")
    survive("large_answers_to_remote_uploads", answered, load_on(remote), importer)


@pytest.mark.long
@pytest.mark.usefixtures("local")
def test_stalled_tunnels(load_on: Callable[[Node], Load], mesh: GatewayMesh) -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=4096) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        exposer = start(mesh, "expose", f"tcp://127.0.0.1:{server.getsockname()[1]}", "--as", "sink")
        forwarder = start(mesh, "forward", "sink", protocols=("port",))
        survive("stalled_tunnels", functools.partial(stalled_tunnels, server), load_on(forwarder), exposer)


def test_too_few_files(mesh: GatewayMesh) -> None:
    node = start(mesh, "serve", "echo.Echo", files="100:100")
    path = mesh.log_of(node.process)

    def count(text: str) -> int:
        with open(path) as log:
            return " ".join(log.read().split()).count(text)

    assert count("need 5248 file descriptors, but the process may open only 100") == 1, "the warning at the start"
    # A peer that dials the node at the same time causes a warning for another address.
    warning = f"cannot accept a connection address=127.0.0.1:{node.ports['gateway']}"
    with contextlib.ExitStack() as held:
        for _ in range(120):
            held.enter_context(clients.connect(node.ports["gateway"]))
        wait("the warning about accept", lambda: count(warning))
        time.sleep(0.5)
        assert count(warning) == 1, "the warnings after five attempts"
    node.answers_a_small_call()

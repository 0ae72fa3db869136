"""Checks that work on outside input is linear, by the CPU time of a mesh for inputs of the sizes n and 10n."""

import itertools
import json
import os
import resource
import socket
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import cbor2
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from msgspec import msgpack

from e2e.gateway import memory_clients as clients
from e2e.gateway.issuer import Issuer
from e2e.gateway.servers import GatewayMesh, listening, wait_for_service
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE, wait

pytestmark = pytest.mark.long

# Linear work grows 10 times, and quadratic work 100 times.
GROWTH_MAX = 20
# Conflicts at one position cost quadratic time until they make the owner rebuild the document, which is linear.
# From 300 to 3,000 clients, the time therefore grows up to about 24 times.
GROWTH_MAX_OF = {"yjs concurrent insertions": 35}
# A shorter time is mostly the noise of idle nodes, and counts as this.
SECONDS_MIN = 0.005
UNIQUE = itertools.count(1)
TEXT = {"type": "string"}


def each(n: int, template: str) -> str:
    return "".join(template.replace("#", str(number)) for number in range(n))


def keys(n: int, value: object = "") -> dict[str, object]:
    return {f"k{number}": value for number in range(n)}


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_until(connection: socket.socket, *ends: bytes) -> bytes:
    received = b""
    while not any(end in received for end in ends) and (more := connection.recv(1 << 20)):
        received += more
    return received


class Site(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")


class Target:
    """Nodes with every kind of listener. Each method sends one input, and returns the response."""

    def __init__(self, mesh: GatewayMesh) -> None:
        self.mesh, self.issuer, self.site = mesh, Issuer(mesh.folder), ThreadingHTTPServer(("127.0.0.1", 0), Site)
        threading.Thread(target=self.site.serve_forever, daemon=True).start()
        self.port, self.nats_port, self.qtalk_port, self.proxy_port = (free_port() for _ in range(4))
        ports = ("--gateway", str(self.port), "--nats", str(self.nats_port), "--qtalk", f"tcp://127.0.0.1:{self.qtalk_port}")
        rules = ("--without-proof", "anonymous", "--gateway-allow", "*", *self.issuer.flags())
        gateway = listening(mesh.spawn("mailbox", "serve", *ports, *rules), self.port)
        mesh.spawn("map", "serve", "--write", "*=*")
        mesh.spawn("serve", "echo.Echo")
        mesh.spawn("expose", f"http://127.0.0.1:{self.site.server_port}", "--as", "site")
        listening(mesh.spawn("forward", "--http-proxy", str(self.proxy_port)), self.proxy_port)
        wait_for_service(gateway, "replica.Maps")
        wait_for_service(gateway, "echo.Echo")
        log = mesh.log_of(mesh.spawn("host", "--name", "host"))
        wait("the host", lambda: '"token"' in log.read_text())
        self.host = next(json.loads(line) for line in log.read_text().splitlines() if '"token"' in line)
        self.worker("publish", topic="a", payload=b"")

    def cpu_seconds(self) -> float:
        # Linux derives the id of a process's CPU clock from its pid.
        return sum(time.clock_gettime(~it.pid << 3 | 2) for it in self.mesh.running) + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    def idle_cpu_seconds(self) -> float:
        """The CPU time once the nodes have finished what follows a response, such as removing subscriptions."""
        while True:
            before = self.cpu_seconds()
            time.sleep(0.05)
            if self.cpu_seconds() - before < SECONDS_MIN:
                return before

    def http(self, path: str, body: bytes = b"{}", headers: str = "", kind: str = "json", port: int = 0) -> bytes:
        with clients.connect(port or self.port) as connection:
            connection.sendall(clients.http_head(path, f"application/{kind}\r\n{headers}connection: close", len(body)) + body)
            return read_until(connection)

    def call(self, path: str, /, **arguments: object) -> bytes:
        return self.http(path, json.dumps(arguments).encode())

    def graphql(self, query: str, **variables: object) -> bytes:
        # The comment bypasses the cache of documents.
        return self.call("/graphql", query=f"{query} #{next(UNIQUE)}", variables=variables)

    def nats(self, commands: str, replies: int = 0) -> bytes:
        with clients.connect(self.nats_port) as connection:
            connection.sendall(b'CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\n')
            return clients.nats(connection, commands.encode(), replies)

    def qtalk(self, selector: bytes, *arguments: object) -> bytes:
        with clients.connect(self.qtalk_port) as connection:
            clients.qtalk_send(connection, clients.qtalk_call(selector, json.dumps(arguments).encode()))
            return read_until(connection, b'"E"')

    def browser(self, metadata: object, value: object) -> bytes:
        frame = [5, 1, "replica.Maps", "set", False, 0, None, None, None, metadata, {"name": "a", "key": "a", "value": value}]
        with clients.connect(self.port) as connection:
            clients.open_browser(connection)
            connection.sendall(clients.websocket_frame(b"".join(map(cbor2.dumps, frame)), binary=True))
            return read_until(connection, b"\x0b\x01", b"\x0c\x01")

    def yjs(self, *updates: bytes) -> bytes:
        """Sends updates to a new document, and waits until another connection gets a later one."""
        path = f"/qmesh/yjs/d{next(UNIQUE)}"
        with clients.connect(self.port) as reader, clients.connect(self.port) as writer:
            for connection in (reader, writer):
                clients.upgrade(connection, path, "yjs")
                connection.sendall(clients.websocket_frame(b"\0\0\1\0", binary=True))
            for update in (*updates, insertions([[b"\x04\x01\x01z\x04done"]], 0)):
                writer.sendall(clients.websocket_frame(b"\0\2" + varint(len(update)) + update, binary=True))
            return read_until(reader, b"done")

    def worker(self, operation: str, then: Callable[[], object] = list, **arguments: object) -> bytes:
        hello = {"version": 1, "token": self.host["token"], "language": "python", "pid": os.getpid(), "linger_ms": 3_600_000}
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(PATIENCE)
            connection.connect(self.host["unix"])
            for frame in map(msgpack.encode, ([1, hello], [3, 1, "", operation, None, None, arguments])):
                connection.sendall(len(frame).to_bytes(4) + frame)
            while (answer := msgpack.decode(clients.read_exactly(connection, int.from_bytes(clients.read_exactly(connection, 4)))))[0] not in (5, 6, 7):
                pass
            then()
            return b"done" if answer[0] == 5 else repr(answer).encode()

    def contract(self, schema: object, **definitions: object) -> bytes:
        """A worker offers a service, and the gateway translates its contract."""
        name, method = f"test.S{next(UNIQUE)}", {"name": "get", "parameters": [{"name": "a", "schema": schema}]}
        service = json.dumps({"name": name, "methods": [method], "definitions": definitions})
        return self.worker("serve", lambda: wait(name, lambda: name.encode() in self.graphql("{services}")), offer=1, concurrency=1, service=service)

    def command(self, content: bytes, *words: str) -> bytes:
        Path(self.mesh.folder, "input").write_bytes(content)
        return self.mesh.attempt(*words, "input", timeout=10 * PATIENCE).stderr.encode()

    def descriptors(self, *messages: dict[str, Any]) -> bytes:
        """The unknown method ends the import once it has compiled the file."""
        service = {"name": "S", "method": [{"name": "Get", "input_type": ".A", "output_type": ".A"}]}
        file: Any = {"name": "a.proto", "syntax": "proto3", "service": [service], "message_type": [{"name": "A"}, *messages]}
        words = ("import", f"grpc://127.0.0.1:{self.site.server_port}", "--read-only", "Unknown", "--descriptor-set")
        return self.command(FileDescriptorSet(file=[file]).SerializeToString(), *words)

    def measure(self, send: Callable[["Target", int], bytes], n: int, expected: bytes) -> float:
        started = self.idle_cpu_seconds()
        response = send(self, n)
        assert expected in response, f"expected {expected!r} for {n}, found {response[:1000]!r}"
        return self.idle_cpu_seconds() - started


def insertions(writers: list[list[bytes]], first: int = 1) -> bytes:
    """A Yjs update with the items of consecutive clients."""
    return varint(len(writers)) + b"".join(varint(len(it)) + varint(at) + b"\0" + b"".join(it) for at, it in enumerate(writers, first)) + b"\0"


def paste(length: int) -> bytes:
    """A Yjs item in an empty text."""
    return b"\x04\x01\x01t" + varint(length) + b"x" * length


def concurrent_insertions(target: Target, n: int) -> bytes:
    return target.yjs(*(insertions([[paste(1)]] * n, first) for first in (1, n + 1)))


def hpub(subject: str, headers: str) -> str:
    block = f"NATS/1.0\r\n{headers}\r\n"
    return f"HPUB {subject} {len(block)} {len(block)}\r\n{block}\r\n"


def record(fields: dict[str, object]) -> object:
    return {"type": "object", "properties": fields, "required": list(fields)}


def chain(n: int, fields: int) -> dict[str, object]:
    """Types that each require the one before, and `All`, which has them all."""
    references: dict[str, object] = {f"f{at}": {"$ref": f"#/$defs/T{at}"} for at in range(n)}
    return {f"T{at}": record(keys(fields, references.get(f"f{at - 1}", TEXT))) for at in range(n)} | {"All": record(references)}


def maps(n: int) -> dict[str, Any]:
    pair = [{"name": name, "number": number, "type": "TYPE_STRING"} for number, name in enumerate(("key", "value"), 1)]
    fields = [{"name": f"f{at}", "number": at + 1, "label": "LABEL_REPEATED", "type_name": f"F{at}Entry"} for at in range(n)]
    return {"name": "B", "field": fields, "nested_type": [{"name": f"F{at}Entry", "field": pair, "options": {"map_entry": True}} for at in range(n)]}


PUBLISH, WHO, SET, OK = "/topics.Topics/Publish", "/echo.Echo/WhoAmI", "/replica.Maps/Set", b"200 OK"
HEADER, EMPTY = {"name": "a", "value": ""}, {"text": ""}
SET_FIELD = 'replicaMaps_set(name:"a" key:"a" value:[%s])'

# For each input: n, a part of both responses, and how to send it.
INPUTS: dict[str, tuple[int, bytes, Callable[[Target, int], bytes]]] = {
    "http headers": (9, OK, lambda m, n: m.http(WHO, headers=each(n, f"x-#: {'a' * 500}\r\n"))),
    "http header lists": (400, OK, lambda m, n: m.http(WHO, headers=f"accept: {each(n, 'a/#,')}*/*\r\ntracestate: {each(n, 'a#=,')}\r\n")),
    "http query": (600, OK, lambda m, n: m.http(f"/graphql?{each(n, 'a#=1&')}", b'{"query":"{services}"}')),
    "http proxy": (800, OK, lambda m, n: m.http("http://site.mesh/", b"", f"connection: {each(n, 'a#,')}\r\n", port=m.proxy_port)),
    "jwt claims": (80, OK, lambda m, n: m.http(WHO, headers=f"authorization: Bearer {m.issuer.token(more=keys(n))}\r\n")),
    "json list": (10_000, OK, lambda m, n: m.call(PUBLISH, topic="a", payload=EMPTY, headers=[HEADER] * n)),
    "json map": (10_000, b"exceeds", lambda m, n: m.call("/mailbox.Messages/Send", mailbox="a", payload=EMPTY, headers=keys(n))),
    "json unknown fields": (10_000, OK, lambda m, n: m.call(PUBLISH, topic="a", payload=EMPTY, headers=[HEADER | keys(n)])),
    "json misspelled fields": (500, b"too much work", lambda m, n: m.http(PUBLISH, b'{"headers":[{%s"name":""}]}' % (b'"Name":1,' * n))),
    "json value": (2000, OK, lambda m, n: m.call(SET, name="a", key="a", value=keys(n))),
    "protobuf fields": (30_000, OK, lambda m, n: m.http(WHO, b"".join(varint(at << 3) + b"\0" for at in range(n, 0, -1)), kind="proto")),
    "qtalk value": (2000, b'"E":null', lambda m, n: m.qtalk(b"replica.Maps.Set", "a", "a", keys(n))),
    "browser value": (2000, b"\x0b\x01", lambda m, n: m.browser({}, keys(n))),
    "browser metadata": (2000, b"metadata", lambda m, n: m.browser(keys(n), 0)),
    "graphql list": (3000, b'"data"', lambda m, n: m.graphql("mutation{%s}" % (SET_FIELD % ("0 " * n)))),
    "graphql fields": (99, b"errors", lambda m, n: m.graphql("{" + each(n, "f# ") + "}")),
    "graphql conflicts": (90, b"errors", lambda m, n: m.graphql("{a(" + "x:1 " * 2 * n + ")" + " a" * n + "}")),
    "graphql arguments": (400, b"errors", lambda m, n: m.graphql("{" + "...{" * 5 + f"a({each(n, 'x#:1 ')})" * 2 + "}" * 6)),
    "graphql variables": (300, OK, lambda m, n: m.graphql(f"mutation({each(n, '$v#:Int')}){{{SET_FIELD % each(n, '$v#')}}}")),
    "graphql operation name": (500, b"errors", lambda m, n: m.graphql(f"query {'a' * 6 * n}{{a(a:[{each(n, '$v#')}])}}")),
    "graphql fragment directives": (30, b"errors", lambda m, n: m.call("/graphql", operationName="q0", query=(
        f"{each(n, 'query q#{...F}')} fragment F on Query @a(a:[{each(20 * n, '$v#')}]){{services}}"))),
    "graphql variable uses": (50, b'"data"', lambda m, n: m.graphql(
        "query($v:JSON){__schema{queryType{name}} " + SET_FIELD % "$v" * n + "}", v=[0] * 40 * n)),
    "nats headers": (9000, b"PONG", lambda m, n: m.nats(hpub("a", each(n, "a#:\r\n")))),
    "nats request headers": (100, b"MSG reply", lambda m, n: m.nats("SUB reply 1\r\n" + hpub("echo.Echo.who_am_i reply", each(n, "a#:b\r\n")), 1)),
    "nats subscriptions": (2000, b"PONG", lambda m, n: m.nats(each(n, "SUB a #\r\n") + each(n, "UNSUB #\r\n"))),
    "nats inboxes": (300, b"503", lambda m, n: m.nats(each(n, "SUB in.# #\r\n") + each(n, "PUB none in.# 0\r\n\r\n"))),
    "yjs keys": (6000, b"done", lambda m, n: m.yjs(insertions([[b"\x28\x01\x01m\x06%06d\x01\x7e" % at for at in range(n)]]))),
    "yjs clients": (4500, b"done", lambda m, n: m.yjs(insertions([[b"\x28\x01\x01m\x06%06d\x01\x7e" % at] for at in range(n)]))),
    "yjs concurrent insertions": (300, b"done", concurrent_insertions),
    "yjs rebuilt insertions": (2400, b"done", concurrent_insertions),
    "yjs successive clients": (4500, b"done", lambda m, n: m.yjs(
        insertions([[paste(1)], *([b"\x84" + varint(at) + b"\0\1x"] for at in range(1, n))]))),
    "yjs insertions in a paste": (1000, b"done", lambda m, n: m.yjs(insertions([[paste(250 * n)]]), insertions(
        [[b"\xc4\1" + varint(at) + b"\1" + varint(at + 1) + b"\1y" for at in range(0, 250 * n, 250)]], 2))),
    "yjs deletions in a paste": (3000, b"done", lambda m, n: m.yjs(
        insertions([[paste(80 * n)]]), b"\0\1\1" + varint(n) + b"".join(varint(80 * at) + b"\1" for at in range(n)))),
    "worker headers": (5000, b"done", lambda m, n: m.worker("publish", topic="a", payload=b"", headers=keys(n))),
    "policy rules": (3200, b"unknown", lambda m, n: m.command(b"unknown=[" + b"0," * n + b"]", "policy", "check")),
    "descriptor messages": (1000, b"Unknown", lambda m, n: m.descriptors(*({"name": f"M{at}"} for at in range(n)))),
    "descriptor maps": (1000, b"Unknown", lambda m, n: m.descriptors(maps(n))),
    "contract diamonds": (2, b"done", lambda m, n: m.contract({"$ref": "#/$defs/All"}, **chain(n, 2))),
    "contract fields": (1000, b"done", lambda m, n: m.contract(record(keys(n, TEXT)))),
    "contract variants": (1000, b"done", lambda m, n: m.contract({"enum": list(keys(n))})),
    "contract types": (300, b"done", lambda m, n: m.contract({"$ref": "#/$defs/All"}, **chain(n, 1))),
}


@pytest.fixture(scope="module")
def target() -> Iterator[Target]:
    with GatewayMesh() as mesh:
        yield Target(mesh)


@pytest.mark.parametrize("name", INPUTS)
def test_the_cpu_time_grows_linearly(target: Target, name: str) -> None:
    n, expected, send = INPUTS[name]
    small = min(target.measure(send, n, expected) for _ in range(2))
    large = target.measure(send, 10 * n, expected)
    print(f"{name:28} n = {n:6}: {small * 1000:6.0f} ms; 10n: {large * 1000:6.0f} ms")
    assert large <= GROWTH_MAX_OF.get(name, GROWTH_MAX) * max(small, SECONDS_MIN)

"""A gRPC server on raw HTTP/2 frames, for the faults that real servers produce only by chance.

The request header `script` selects the behaviour. `refusals` is the number of attempts to refuse, and `id` identifies a call across its attempts.
"""

import contextlib
import gzip
import socket
import socketserver
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import hpack

DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
END_STREAM = ACK = 1
END_HEADERS = INITIAL_WINDOW_SIZE = 4
REFUSED_STREAM = 7
CANCELLED, UNIMPLEMENTED = 1, 12
PREFACE_BYTES, FRAME_BYTES_MAX, LARGE_WINDOW = 24, 16384, 1 << 30


@dataclass
class Call:
    headers: dict[str, str]
    body: bytes = b""


@dataclass
class Observed:
    """The state that a test reads or sets."""

    port: int = 0
    health: int = UNIMPLEMENTED
    attempts: Counter[str] = field(default_factory=Counter)
    # The body of each call that has run, by its id.
    bodies: dict[str, list[bytes]] = field(default_factory=dict)


def framed(message: bytes, flags: int = 0) -> bytes:
    return struct.pack(">BI", flags, len(message)) + message


class Connection(socketserver.StreamRequestHandler):
    observed: Observed
    reflection: bytes
    disable_nagle_algorithm = True

    def handle(self) -> None:
        self.encoder, decoder, self.window = hpack.Encoder(), hpack.Decoder(), 65535
        calls: dict[int, Call] = {}
        self.send(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, LARGE_WINDOW))
        self.send(WINDOW_UPDATE, 0, 0, struct.pack(">I", LARGE_WINDOW))
        with contextlib.suppress(ConnectionError):
            self.rfile.read(PREFACE_BYTES)
            while len(head := self.rfile.read(9)) == 9:
                kind, flags, stream = struct.unpack(">BBI", head[3:])
                payload = self.rfile.read(int.from_bytes(head[:3]))
                if kind == SETTINGS and not flags & ACK:
                    self.window = dict(struct.iter_unpack(">HI", payload)).get(INITIAL_WINDOW_SIZE, self.window)
                    self.send(SETTINGS, ACK, 0)
                elif kind == HEADERS:
                    calls[stream] = Call({str(name): str(value) for name, value in decoder.decode(payload)})
                elif kind == DATA:
                    calls[stream].body += payload
                if kind in (HEADERS, DATA) and flags & END_STREAM:
                    self.serve(stream, calls.pop(stream))

    def serve(self, stream: int, call: Call) -> None:
        path, script, name = call.headers[":path"], call.headers.get("script"), call.headers.get("id", "")
        if "Health" in path:
            return self.respond(stream, b"", self.observed.health)
        if "Reflection" in path:
            return self.respond(stream, framed(self.reflection))
        self.observed.attempts[name] += 1
        if self.observed.attempts[name] <= int(call.headers.get("refusals", 0)):
            if script == "goaway":
                return self.send(GOAWAY, 0, 0, struct.pack(">II", max(stream - 2, 0), 0))
            return self.send(RST_STREAM, 0, stream, struct.pack(">I", REFUSED_STREAM))
        self.observed.bodies.setdefault(name, []).append(call.body)
        if script == "exit":
            self.send(GOAWAY, 0, 0, struct.pack(">II", stream, 0))
            self.request.shutdown(socket.SHUT_WR)
            return None
        if script == "cancel":
            return self.respond(stream, b"", CANCELLED)
        if script == "idle":
            return self.headers(stream)
        if script == "trickle":
            self.headers(stream)
            message = framed(b"\x0a\x01x")
            return self.send(DATA, 0, stream, message, times=self.window // len(message))
        bodies = {"truncated": framed(b"\x0a\x01x")[:5], "corrupt": framed(b"not gzip", 1)}
        if script == "bomb":
            bodies["bomb"] = framed(gzip.compress(bytes(17 << 20)), 1)
        return self.respond(stream, bodies.get(script or "", framed(b"")))

    def respond(self, stream: int, body: bytes, status: int = 0) -> None:
        self.headers(stream)
        for start in range(0, len(body), FRAME_BYTES_MAX):
            self.send(DATA, 0, stream, body[start : start + FRAME_BYTES_MAX])
        trailers = [("grpc-status", str(status)), ("grpc-status-details-bin", "not Base64!")]
        self.send(HEADERS, END_HEADERS | END_STREAM, stream, self.encoder.encode(trailers))

    def headers(self, stream: int) -> None:
        fields = [(":status", "200"), ("content-type", "application/grpc"), ("grpc-encoding", "gzip"), ("grpc-accept-encoding", "identity, gzip")]
        self.send(HEADERS, END_HEADERS, stream, self.encoder.encode(fields))

    def send(self, kind: int, flags: int, stream: int, payload: bytes = b"", times: int = 1) -> None:
        self.wfile.write((len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload) * times)


@contextlib.contextmanager
def scripted_server(reflection: bytes) -> Iterator[Observed]:
    """Serves on a free loopback port. Every reflection request gets the message `reflection`."""
    observed = Observed()
    handler: Any = type("Handler", (Connection,), {"observed": observed, "reflection": reflection})
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler) as server:
        server.daemon_threads, observed.port = True, server.server_address[1]
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield observed
        finally:
            server.shutdown()

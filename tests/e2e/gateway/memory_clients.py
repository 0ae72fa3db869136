"""Minimal clients for the tests of memory and limits. Unlike real ones, they can stop in the middle of a message, and need not read."""

import asyncio
import contextlib
import http.client
import select
import socket
import ssl
import struct
from collections.abc import Callable, Iterator

from aioquic.asyncio.protocol import QuicConnectionProtocol
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from hpack import Encoder

from e2e.support.waiting import PATIENCE

CHUNK_BYTES = 256 << 10


def connect(port: int, source: str | None = None) -> socket.socket:
    connection = socket.socket()
    # Keep the kernel from absorbing what the client does not read.
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 10)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.settimeout(PATIENCE)
    if source:
        connection.bind((source, 0))
    connection.connect(("127.0.0.1", port))
    return connection


def read_exactly(connection: socket.socket, length: int) -> bytes:
    received = b""
    while len(received) < length:
        more = connection.recv(length - len(received))
        if not more:
            raise ConnectionError("the node has closed the connection")
        received += more
    return received


def request(port: int, method: str, path: str, body: bytes | None = None, media_type: str = "application/json") -> tuple[int, bytes]:
    """Writes a whole request before it reads the response."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request(method, path, body, {"content-type": media_type})
        response = connection.getresponse()
        return response.status, response.read()


def http_head(path: str, media_type: str, length: int) -> bytes:
    return f"POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: {media_type}\r\ncontent-length: {length}\r\n\r\n".encode()


def send_until_refused(connection: socket.socket, start: bytes, rest: bytes, expects_greeting: bool = False) -> None:
    """Sends data until the node responds or disconnects."""
    with contextlib.suppress(ConnectionError):
        if expects_greeting:
            nats(connection, b"")
        connection.sendall(start)
        readable = select.poll()
        readable.register(connection, select.POLLIN)
        for offset in range(0, len(rest), CHUNK_BYTES):
            if readable.poll(0):
                return
            connection.sendall(rest[offset : offset + CHUNK_BYTES])


def envelope(message: bytes, compressed: bool) -> bytes:
    return struct.pack(">?I", compressed, len(message)) + message


class Http2:
    """A gRPC client that grants no window for responses."""

    DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 4, 6, 8

    def __init__(self, connection: socket.socket) -> None:
        self.connection, self.encoder, self.stream, self.window = connection, Encoder(), -1, 65535
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        initial_window_size = 4
        self.send(self.SETTINGS, 0, 0, struct.pack(">HI", initial_window_size, 0))
        self.ping()

    def send(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.connection.sendall(len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload)

    def receive(self) -> int:
        head = read_exactly(self.connection, 9)
        payload, (kind, flags, stream) = read_exactly(self.connection, int.from_bytes(head[:3])), struct.unpack(">BBI", head[3:])
        if kind in (self.SETTINGS, self.PING) and not flags:
            self.send(kind, 1, 0, payload if kind == self.PING else b"")
        if kind == self.WINDOW_UPDATE and stream == 0:
            self.window += int.from_bytes(payload)
        return int(kind)

    def ping(self) -> None:
        """Waits until the node has read everything."""
        self.send(self.PING, 0, 0, bytes(8))
        while self.receive() != self.PING:
            pass

    def call(self, path: str, body: bytes, padding: bool = False) -> None:
        """Starts a call. It sends only as much of the body as the connection's window allows."""
        self.stream += 2
        headers = [(":method", "POST"), (":scheme", "http"), (":authority", "localhost"), (":path", path)]
        headers += [("content-type", "application/grpc+json"), ("grpc-encoding", "gzip")]
        headers += [("x-padding", "x")] * (300 if padding else 0)
        self.send(self.HEADERS, 4, self.stream, self.encoder.encode(headers))
        if len(body) > self.window:
            self.ping()
        for offset in range(0, len(body) if len(body) <= self.window else 0, 16384):
            chunk = body[offset : offset + 16384]
            self.window -= len(chunk)
            self.send(self.DATA, 0, self.stream, chunk)


def upgrade(connection: socket.socket, path: str, protocol: str) -> bool:
    headers = f"connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-protocol: {protocol}\r\n"
    connection.sendall(f"GET {path} HTTP/1.1\r\nhost: localhost\r\n{headers}sec-websocket-key: {'A' * 22}==\r\n\r\n".encode())
    response = b""
    while b"\r\n\r\n" not in response:
        response += read_exactly(connection, 1) + connection.recv(4096)
    return response.startswith(b"HTTP/1.1 101")


def websocket_frame(payload: bytes, binary: bool = False) -> bytes:
    length = bytes([0x80 | len(payload)]) if len(payload) < 126 else b"\xff" + len(payload).to_bytes(8)
    return bytes([0x82 if binary else 0x81]) + length + bytes(4) + payload


def read_websocket(connection: socket.socket) -> bytes:
    _, length = read_exactly(connection, 2)
    return read_exactly(connection, length if length < 126 else int.from_bytes(read_exactly(connection, 2)))


def open_graphql(connection: socket.socket) -> bool:
    if not upgrade(connection, "/graphql", "graphql-transport-ws"):
        return False
    connection.sendall(websocket_frame(b'{"type":"connection_init"}'))
    return b"connection_ack" in read_websocket(connection)


def open_browser(connection: socket.socket) -> bool:
    if not upgrade(connection, "/qmesh/socket", "qmesh.v1"):
        return False
    hello, welcome = bytes([0, 1, 1, 0xF6, 0xF6, 1, 0]), 1
    connection.sendall(websocket_frame(hello, binary=True))
    return read_websocket(connection)[0] == welcome


def qtalk_call(selector: bytes, arguments: bytes) -> bytes:
    return b"".join(len(frame).to_bytes(4) + frame for frame in (b'{"S":"%s"}' % selector, arguments))


def qtalk_send(connection: socket.socket, payload: bytes) -> bool:
    """Sends data on a new channel, until the node responds. Returns whether all of it was sent."""
    open_channel, window_adjust, data = 100, 103, 104
    connection.sendall(struct.pack(">B3I", open_channel, 0, 1 << 30, 1 << 24))
    _, _, channel, window, packet = struct.unpack(">B4I", read_exactly(connection, 17))
    rest = memoryview(payload)
    while rest:
        if window == 0:
            kind, _, window = struct.unpack(">B2I", read_exactly(connection, 9))
            if kind != window_adjust:
                return False
        length = min(len(rest), window, packet)
        connection.sendall(struct.pack(">B2I", data, channel, length) + rest[:length])
        rest, window = rest[length:], window - length
    return True


def open_qtalk_channels(connection: socket.socket, count: int, call: bytes = b"") -> None:
    """Opens channels that grant no window for a response, and sends `call` on each."""
    open_channel, confirmation, failure, window_adjust, data = 100, 101, 102, 103, 104
    connection.sendall(b"".join(struct.pack(">B3I", open_channel, channel, 0, 1 << 24) for channel in range(count)))
    replies: list[tuple[int, bytes]] = []
    while len(replies) < count:
        kind = read_exactly(connection, 1)[0]
        fields = read_exactly(connection, {confirmation: 16, window_adjust: 8}.get(kind, 4))
        if kind in (confirmation, failure):
            replies.append((kind, fields[4:8]))
    if call:
        connection.sendall(b"".join(bytes([data]) + channel + len(call).to_bytes(4) + call for kind, channel in replies if kind == confirmation))


def nats(connection: socket.socket, commands: bytes, replies: int = 0) -> bytes:
    """Connects, sends commands, and reads until the node has handled them and sent `replies` messages."""
    connection.sendall(b'CONNECT {"verbose":false,"headers":true}\r\n' + commands + b"PING\r\n")
    received = b""
    while b"PONG\r\n" not in received or received.count(b"MSG reply") < replies or not received.endswith(b"\r\n"):
        more = connection.recv(1 << 16)
        if not more:
            raise ConnectionError("the node has closed the connection")
        received += more
    return received


@contextlib.contextmanager
def quic_streams(port: int, protocol: str, data: bytes, clients: int, streams: int, gap: bool = False) -> Iterator[Callable[[], bytes]]:
    """Each client sends `data` on several streams, and finishes none. Enters once the node has taken or rejected it all.

    With `gap`, the first byte of each stream is never sent, so the node cannot read the rest. Yields a function that reads the last stream.
    """
    # The port of qtalk makes up its certificate.
    settings = QuicConfiguration(alpn_protocols=[protocol], server_name="localhost", verify_mode=ssl.CERT_NONE)

    # A writer finishes its stream when it is collected.
    writers: list[asyncio.StreamWriter] = []
    readers: list[asyncio.StreamReader] = []

    async def start(held: contextlib.ExitStack) -> None:
        quic = QuicConnection(configuration=settings)
        transport, client = await asyncio.get_running_loop().create_datagram_endpoint(lambda: QuicConnectionProtocol(quic), ("127.0.0.1", 0))
        held.callback(transport.close)
        held.callback(client.close)
        client.connect(("127.0.0.1", port))
        await client.wait_connected()
        for _ in range(streams):
            reader, writer = await client.create_stream()
            readers.append(reader)
            writers.append(writer)
            writer.write(data)
            if gap:
                quic._streams[writer.get_extra_info("stream_id")].sender._pending.subtract(0, 1)
        # aioquic has no public way to wait until a stream's data is sent.
        while quic.closing_event is None and not all(stream.sender.buffer_is_empty for stream in quic._streams.values()):
            await asyncio.sleep(0.05)

    with asyncio.Runner() as runner, contextlib.ExitStack() as held:
        for _ in range(clients):
            runner.run(asyncio.wait_for(start(held), PATIENCE))
        yield lambda: runner.run(asyncio.wait_for(readers[-1].read(), PATIENCE))

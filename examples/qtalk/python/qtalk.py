"""A small single-threaded qtalk client: qtalk's qmux over TCP, and calls in JSON."""

import contextlib
import itertools
import json
import socket
import struct
from collections.abc import Iterator
from typing import Any, Self

OPEN, CONFIRMATION, REFUSAL, ADJUST, DATA, EOF, CLOSE = range(100, 107)
# The number of 32-bit fields that follow each message type.
NUMBERS = {OPEN: 3, CONFIRMATION: 4, REFUSAL: 1, ADJUST: 2, DATA: 2, EOF: 1, CLOSE: 1}
# The flow control window of a channel, and the largest DATA message that this client accepts.
WINDOW = 1 << 20
FRAME_BYTES_MAX = 1 << 24
# The first byte of the last frame of a failed stream.
FAILURE_MARK = b"\x1c"


class RemoteError(Exception):
    """The peer failed the call with this message."""


class Session:
    """A connection to HOST:PORT. It is unusable after a `TimeoutError` or a `ConnectionError`."""

    def __init__(self, address: str, timeout: float = 30) -> None:
        host, port = address.removeprefix("tcp://").rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.channels: dict[int, Channel] = {}
        self.ids = itertools.count()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.socket.close()

    def call(self, selector: str, *arguments: object) -> Any:
        """Calls a method, and returns its response."""
        with self._start(selector, arguments, is_stream=False) as channel:
            return channel.receive()

    def stream(self, selector: str, *arguments: object) -> "Channel":
        """Calls a method that has a stream."""
        channel = self._start(selector, arguments, is_stream=True)
        channel.receive()
        return channel

    def _start(self, selector: str, arguments: object, is_stream: bool) -> "Channel":
        own_id = next(self.ids)
        channel = self.channels[own_id] = Channel(self)
        self._send(OPEN, own_id, WINDOW, WINDOW)
        while channel.remote_id is None:
            if channel.closed:
                raise RemoteError("the peer refused the channel")
            self._receive()
        try:
            # A peer that rejects a call may close the channel early. Its response gives the reason.
            with contextlib.suppress(BrokenPipeError):
                channel.send({"Selector": selector}, arguments)
            header = channel.receive()
            if header.get("Error") is not None:
                raise RemoteError(header["Error"])
            if header["Continue"] != is_stream:
                raise TypeError(f"{selector}: use `stream` for a method with a stream, and `call` for any other")
        except BaseException:
            channel.close()
            raise
        return channel

    def _send(self, kind: int, *numbers: int, payload: bytes = b"") -> None:
        self.socket.sendall(struct.pack(f">B{len(numbers)}I", kind, *numbers) + payload)

    def _receive(self) -> None:
        """Waits for one message, and applies it to its channel."""
        kind = self._read(1)[0]
        if kind not in NUMBERS:
            raise ConnectionError(f"the byte {kind} begins no qmux message")
        first, *numbers = struct.unpack(f">{NUMBERS[kind]}I", self._read(4 * NUMBERS[kind]))
        if kind == DATA and numbers[0] > WINDOW:
            raise ConnectionError("the peer sent too large a message")
        payload = self._read(numbers[0]) if kind == DATA else b""
        channel = self.channels.get(first)
        if kind == OPEN:
            self._send(REFUSAL, first)
        elif channel is None:
            pass  # Some peers still write after they have closed.
        elif kind == CONFIRMATION:
            channel.remote_id, channel.send_window, channel.send_packet = numbers
        elif kind == ADJUST:
            channel.send_window += numbers[0]
        elif kind == DATA:
            channel.received += payload
            channel.owed += len(payload)
        elif kind == EOF:
            channel.got_eof = True
        else:
            self.channels.pop(first).close()

    def _read(self, length: int) -> bytes:
        data = self.reader.read(length)
        if len(data) < length:
            raise ConnectionError("the session has ended")
        return data


class Channel:
    """One call. Iterating over it gives the items of its stream."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.remote_id: int | None = None
        self.send_window = self.send_packet = 0
        self.received = bytearray()
        # Received bytes that have not yet been credited back to the peer's window.
        self.owed = 0
        self.sent_eof = self.got_eof = self.closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[Any]:
        while self._fill(1):
            yield self.receive()

    def send(self, *values: object) -> None:
        """Sends each value as a frame."""
        for value in values:
            body = json.dumps(value, allow_nan=False).encode()
            rest = len(body).to_bytes(4, "big") + body
            while rest:
                while not self.send_window and not self.closed:
                    self.session._receive()
                if self.sent_eof:
                    raise BrokenPipeError("the channel is closed")
                length = min(len(rest), self.send_window, self.send_packet)
                self._send(DATA, length, payload=rest[:length])
                self.send_window -= length
                rest = rest[length:]

    def receive(self) -> Any:
        """Returns the value of the next frame."""
        length = int.from_bytes(self._read(4), "big")
        if length > FRAME_BYTES_MAX:
            raise ValueError(f"a frame of {length} bytes is too large")
        body = self._read(length)
        if body.startswith(FAILURE_MARK):
            raise RemoteError(body[1:].decode())
        return json.loads(body)

    def close_write(self) -> None:
        """Signals to the peer that no more frames follow."""
        if not self.sent_eof:
            self.sent_eof = True
            self._send(EOF)

    def close(self) -> None:
        """Closes the call, cancelling it if it is still running."""
        self.close_write()
        self._send(CLOSE)
        self.closed = True

    def _read(self, length: int) -> bytes:
        if not self._fill(length):
            raise EOFError("the call ended without an answer")
        data = bytes(self.received[:length])
        del self.received[:length]
        return data

    def _fill(self, length: int) -> bool:
        while len(self.received) < length and not self.got_eof and not self.closed:
            if self.owed:
                self._send(ADJUST, self.owed)
                self.owed = 0
            self.session._receive()
        return len(self.received) >= length

    def _send(self, kind: int, *numbers: int, payload: bytes = b"") -> None:
        if self.remote_id is not None and not self.closed:
            self.session._send(kind, self.remote_id, *numbers, payload=payload)

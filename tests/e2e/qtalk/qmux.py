"""qtalk's qmux, written only from the wire format description. A session fails on anything that breaks or hangs an existing peer."""

import asyncio
import itertools
import struct
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum

from e2e.qtalk.carriers import Carrier
from e2e.qtalk.manners import Manner

PACKETS = range(9, (1 << 31) + 1)


class Kind(IntEnum):
    OPEN = 100
    CONFIRM = 101
    FAILURE = 102
    ADJUST = 103
    DATA = 104
    EOF = 105
    CLOSE = 106


NUMBERS = {Kind.OPEN: 3, Kind.CONFIRM: 4, Kind.FAILURE: 1, Kind.ADJUST: 2, Kind.DATA: 2, Kind.EOF: 1, Kind.CLOSE: 1}


class ViolationError(Exception):
    """The other side did something that would break an existing peer."""


class ClosedError(Exception):
    """The channel or the session has ended."""


@dataclass(frozen=True)
class Message:
    kind: Kind
    numbers: tuple[int, ...]
    data: bytes = b""

    def __bytes__(self) -> bytes:
        return struct.pack(f">B{len(self.numbers)}I", self.kind, *self.numbers) + self.data

    def __str__(self) -> str:
        return f"{self.kind.name} {' '.join(f'{number:08x}' for number in self.numbers)} {self.data[:80] or ''!r}"


def take_message(buffer: bytearray, packet: int) -> Message | None:
    """Removes the first message from the buffer, if the message is complete."""
    if not buffer:
        return None
    if buffer[0] not in NUMBERS:
        raise ViolationError(f"a message of the unknown type {buffer[0]}")
    kind = Kind(buffer[0])
    head = 1 + 4 * NUMBERS[kind]
    if len(buffer) < head:
        return None
    numbers = struct.unpack_from(f">{NUMBERS[kind]}I", buffer, 1)
    length = numbers[1] if kind is Kind.DATA else 0
    if length > packet:
        raise ViolationError(f"DATA of {length} bytes, above the packet of {packet}")
    if len(buffer) < head + length:
        return None
    message = Message(kind, numbers, bytes(buffer[head : head + length]))
    del buffer[: head + length]
    return message


class Channel:
    """One end of a channel. It keeps the boundaries of the DATA messages that it receives."""

    def __init__(self, session: "Session", own_id: int) -> None:
        self.session = session
        self.own_id = own_id
        self.remote_id: int | None = None
        self.send_window = self.send_packet = 0
        self.receive_window = session.manner.window
        self.chunks: deque[bytes] = deque()
        self.sent_eof = self.sent_close = self.got_eof = self.got_close = False
        self.changed = asyncio.Event()

    def confirm(self) -> None:
        """Confirms an inbound channel. Earlier writes go on the wire before the confirmation."""
        self.send(Kind.CONFIRM, self.own_id, self.session.manner.window, self.session.manner.packet)

    async def read(self, most: int = 1 << 32) -> bytes:
        """Returns bytes of one DATA message, or none at the end."""
        await self.until(lambda: bool(self.chunks) or self.got_eof or self.got_close)
        if not self.chunks:
            return b""
        chunk = self.chunks.popleft()
        if len(chunk) > most:
            self.chunks.appendleft(chunk[most:])
            chunk = chunk[:most]
        if not self.sent_close:
            self.receive_window += len(chunk)
            self.send(Kind.ADJUST, len(chunk))
        return chunk

    async def write(self, data: bytes) -> None:
        """Sends one DATA message, unless the other side's packet or window is smaller."""
        at = 0
        while at < len(data):
            await self.until(lambda: self.send_window > 0 or self.sent_close)
            if self.sent_eof or self.sent_close:
                raise ClosedError("the channel is closed")
            part = data[at : at + min(self.send_window, self.send_packet)]
            self.send_window -= len(part)
            self.send(Kind.DATA, len(part), data=part)
            at += len(part)

    def close_write(self) -> None:
        if not self.sent_eof and not self.sent_close:
            self.sent_eof = True
            self.send(Kind.EOF)

    def close(self) -> None:
        if self.sent_close:
            return
        manner = self.session.manner
        if not manner.closes_without_eof and not self.got_close:
            self.close_write()
        self.sent_close = True
        self.send(Kind.CLOSE)
        if manner.writes_after_close and self.send_window >= 4 and not self.sent_eof:
            self.send(Kind.DATA, 4, data=b"late")
        self.changed.set()

    async def closed(self) -> None:
        """Waits for the other side's CLOSE."""
        await self.until(lambda: self.got_close)

    async def until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            if self.session.ended.is_set():
                raise ClosedError("the session has ended")
            self.changed.clear()
            await self.changed.wait()

    def send(self, kind: Kind, *numbers: int, data: bytes = b"") -> None:
        assert self.remote_id is not None
        self.session.send(Message(kind, (self.remote_id, *numbers), data))

    def receive(self, message: Message) -> None:
        is_pending = self.remote_id is None
        match message.kind:
            case Kind.CONFIRM | Kind.FAILURE if not is_pending:
                raise ViolationError(f"{message.kind.name} for a channel that is not being opened")
            case Kind.CONFIRM:
                if message.numbers[3] not in PACKETS:
                    raise ViolationError(f"a packet of {message.numbers[3]} bytes")
                self.session.check_unused(message.numbers[1])
                _, self.remote_id, self.send_window, self.send_packet = message.numbers
            case Kind.FAILURE:
                self.got_close = self.sent_close = True
            case Kind.ADJUST:
                self.send_window += message.numbers[1]
                if self.send_window >= 1 << 32:
                    raise ViolationError("the window overflows")
            case Kind.DATA:
                if len(message.data) > self.receive_window:
                    raise ViolationError(f"DATA of {len(message.data)} bytes, above the window of {self.receive_window}")
                if self.got_eof:
                    raise ViolationError("DATA after EOF")
                self.receive_window -= len(message.data)
                if message.data:
                    self.chunks.append(message.data)
            case Kind.EOF:
                self.got_eof = True
            case Kind.CLOSE:
                if is_pending:
                    raise ViolationError("CLOSE before the confirmation")
                # JavaScript's reader would wait forever.
                if not self.got_eof and not self.sent_close:
                    raise ViolationError("CLOSE without EOF before it")
                self.got_close = True
                self.close()
        self.changed.set()


class Session:
    def __init__(self, carrier: Carrier, manner: Manner) -> None:
        self.carrier = carrier
        self.manner = manner
        self.channels: dict[int, Channel] = {}
        self.fresh_ids = itertools.count()
        # `None` marks the end of either queue.
        self.inbound: asyncio.Queue[Channel | None] = asyncio.Queue()
        self.outbox: asyncio.Queue[Message | None] = asyncio.Queue()
        self.ended = asyncio.Event()
        self.failure: Exception | None = None
        self.transcript: deque[str] = deque(maxlen=40)
        self.reader = asyncio.create_task(self.read_all())
        self.writer = asyncio.create_task(self.write_all())

    async def open(self) -> Channel:
        channel = self.new_channel()
        self.send(Message(Kind.OPEN, (channel.own_id, self.manner.window, self.manner.packet)))
        await channel.until(lambda: channel.remote_id is not None or channel.got_close)
        if channel.remote_id is None:
            raise ClosedError("the channel was refused")
        return channel

    async def accept(self) -> Channel | None:
        """Returns a channel that is not confirmed yet, or nothing at the end of the session."""
        return await self.inbound.get()

    async def drained(self) -> None:
        """Waits until both sides have closed every channel."""
        while self.channels:
            await next(iter(self.channels.values())).closed()

    def end(self, failure: Exception | None = None) -> None:
        self.failure = self.failure or failure
        self.ended.set()
        self.inbound.put_nowait(None)
        self.outbox.put_nowait(None)
        for channel in self.channels.values():
            channel.changed.set()

    async def close(self) -> None:
        self.end()
        self.reader.cancel()
        await asyncio.wait([self.reader, self.writer])

    def send(self, message: Message) -> None:
        self.transcript.append(f"sent {message}")
        self.outbox.put_nowait(message)

    async def write_all(self) -> None:
        try:
            while message := await self.outbox.get():
                await self.carrier.send(bytes(message))
        except ConnectionError:
            # The reader still receives what the other side sent before it disconnected, and then closes the session.
            pass
        finally:
            await self.carrier.close()

    async def read_all(self) -> None:
        buffer = bytearray()
        try:
            while (data := await self.carrier.receive()) is not None:
                if isinstance(data, str):
                    raise ViolationError("a WebSocket message of text")
                buffer += data
                messages = []
                while message := take_message(buffer, self.manner.packet):
                    messages.append(message)
                if self.carrier.has_messages and (len(messages) != 1 or buffer):
                    raise ViolationError(f"a WebSocket message with {len(messages)} qmux messages and {len(buffer)} more bytes")
                for message in messages:
                    self.receive(message)
            self.end()
        except Exception as failure:
            self.end(failure)

    def receive(self, message: Message) -> None:
        self.transcript.append(f"got  {message}")
        if message.kind is Kind.OPEN:
            self.receive_open(*message.numbers)
            return
        channel = self.channels.get(message.numbers[0])
        if channel is None:
            raise ViolationError(f"{message.kind.name} for the unknown or freed channel {message.numbers[0]}")
        channel.receive(message)
        if channel.got_close:
            del self.channels[channel.own_id]

    def receive_open(self, remote_id: int, window: int, packet: int) -> None:
        if packet not in PACKETS:
            self.send(Message(Kind.FAILURE, (remote_id,)))
            return
        self.check_unused(remote_id)
        channel = self.new_channel()
        channel.remote_id, channel.send_window, channel.send_packet = remote_id, window, packet
        self.inbound.put_nowait(channel)

    def check_unused(self, remote_id: int) -> None:
        if any(channel.remote_id == remote_id for channel in self.channels.values()):
            raise ViolationError(f"the id {remote_id} for two channels")

    def new_channel(self) -> Channel:
        ids = itertools.count() if self.manner.reuses_ids else self.fresh_ids
        own_id = next(free for free in ids if free not in self.channels)
        self.channels[own_id] = Channel(self, own_id)
        return self.channels[own_id]

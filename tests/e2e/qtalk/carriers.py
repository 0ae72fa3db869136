"""The carriers of a session: TCP, Unix sockets, WebSocket, and the standard input and output of a process."""

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol

from websockets.asyncio.client import connect
from websockets.asyncio.connection import Connection
from websockets.asyncio.server import serve
from websockets.exceptions import ConnectionClosed
from websockets.typing import Origin

LOOPBACK = "127.0.0.1"


class Carrier(Protocol):
    # Whether the carrier preserves the boundaries between sends.
    has_messages: bool

    async def receive(self) -> bytes | str | None:
        """Returns `None` at the end."""

    async def send(self, data: bytes) -> None: ...

    async def close(self) -> None: ...


class ByteStream:
    has_messages = False

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def receive(self) -> bytes | None:
        with contextlib.suppress(ConnectionError):
            return await self.reader.read(1 << 20) or None
        return None

    async def send(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()

    async def close(self) -> None:
        self.writer.close()


class WebSocket:
    has_messages = True

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    async def receive(self) -> bytes | str | None:
        with contextlib.suppress(ConnectionClosed):
            return await self.connection.recv()
        return None

    async def send(self, data: bytes) -> None:
        try:
            await self.connection.send(data)
        except ConnectionClosed as closed:
            raise ConnectionError from closed

    async def close(self) -> None:
        await self.connection.close()


async def dial(address: str) -> Carrier:
    """Connects to `tcp://HOST:PORT`, `unix://PATH` or `ws://HOST:PORT`."""
    scheme, place = address.split("://")
    if scheme == "unix":
        return ByteStream(*await asyncio.open_unix_connection(place))
    if scheme == "tcp":
        return ByteStream(*await asyncio.open_connection(*place.split(":")))
    # Go's dialer sends this origin, with the slash.
    origin = Origin(f"http://{place}/")
    return WebSocket(await connect(f"{address}/", origin=origin, proxy=None, compression=None, max_size=None, max_queue=None))


@contextlib.asynccontextmanager
async def listening(scheme: str, folder: str, arrive: Callable[[Carrier], Awaitable[None]], needs_origin: bool) -> AsyncIterator[str]:
    """Listens on loopback or in the directory, and yields the address."""
    if scheme == "ws":
        # Go's listener refuses an upgrade without an origin.
        async with serve(
            lambda connection: arrive(WebSocket(connection)),
            LOOPBACK,
            0,
            process_request=lambda connection, request: connection.respond(403, "") if needs_origin and "Origin" not in request.headers else None,
            compression=None,
            max_size=None,
            max_queue=None,
        ) as web:
            yield f"ws://{LOOPBACK}:{next(iter(web.sockets)).getsockname()[1]}"
    elif scheme == "tcp":
        async with await asyncio.start_server(lambda *ends: arrive(ByteStream(*ends)), LOOPBACK, 0) as server:
            yield f"tcp://{LOOPBACK}:{server.sockets[0].getsockname()[1]}"
    else:
        async with await asyncio.start_unix_server(lambda *ends: arrive(ByteStream(*ends)), f"{folder}/python.sock"):
            yield f"unix://{folder}/python.sock"


def of_child(process: asyncio.subprocess.Process) -> Carrier:
    assert process.stdout and process.stdin
    return ByteStream(process.stdout, process.stdin)


async def of_this_process() -> Carrier:
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin.buffer)
    transport, protocol = await loop.connect_write_pipe(lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader()), sys.stdout.buffer)
    return ByteStream(reader, asyncio.StreamWriter(transport, protocol, None, loop))

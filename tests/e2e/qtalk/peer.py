"""qtalk's calls: a peer that calls and answers on one session."""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Any

from e2e.qtalk.carriers import Carrier, listening
from e2e.qtalk.qmux import Channel, ClosedError, Session, ViolationError
from e2e.qtalk.spelling import Spelling


class RemoteError(Exception):
    """A function failed with this message."""


class Call:
    """The channel of one call, at either end."""

    def __init__(self, peer: "Peer", channel: Channel) -> None:
        self.peer = peer
        self.channel = channel
        self.spelling = peer.spelling

    async def send(self, value: object) -> None:
        body = self.spelling.encode(value)
        prefix = len(body).to_bytes(4, "big")
        for part in (prefix, body) if self.spelling.manner.sends_prefix_alone else (prefix + body,):
            await self.channel.write(part)

    async def receive(self) -> Any:
        async with contextlib.aclosing(self.values()) as values:
            async for value in values:
                return value
        raise ClosedError("the channel ended where a frame is due")

    async def values(self) -> AsyncGenerator[Any, None]:
        """Yields the values of the frames until the other side closes its direction."""
        while first := await self.channel.read(4):
            length = int.from_bytes(await self.complete(first, 4), "big")
            yield self.spelling.decode(await self.complete(await self.channel.read(length), length))

    async def complete(self, first: bytes, length: int) -> bytes:
        data = bytearray(first)
        while len(data) < length:
            more = await self.channel.read(length - len(data))
            if not more:
                raise ViolationError("the channel ended within a frame")
            # JavaScript reads once for the prefix, and once for the body.
            if self.spelling.manner.needs_whole_frames:
                raise ViolationError(f"{length} bytes of a frame in more than one DATA message")
            data += more
        return bytes(data)

    async def answer(self, *values: object, error: str | None = None, continues: bool = False) -> None:
        await self.send(self.spelling.response_header(error, continues))
        for value in values or (None,):
            await self.send(value)


# A function gets the call and the first frame of arguments. The channel is closed when the function returns.
Function = Callable[[Call, Any], Awaitable[None]]


class Peer:
    def __init__(self, carrier: Carrier, spelling: Spelling, functions: dict[str, Function]) -> None:
        self.session = Session(carrier, spelling.manner)
        self.spelling = spelling
        self.functions = functions
        # The next calls receive these responses before their channels are confirmed, and so before their headers are read.
        self.early_answers: list[object] = []
        self.answering: set[asyncio.Task[None]] = set()
        self.acceptor = asyncio.create_task(self.accept_all())

    async def call(self, selector: str, arguments: object) -> Any:
        """Calls a function that returns one value."""
        call, continues = await self.start(selector, arguments)
        value = await call.receive()
        if continues:
            raise ViolationError(f"{selector} continues")
        await self.finish(call)
        return value

    async def stream(self, selector: str, arguments: object) -> tuple[Any, Call]:
        """Calls a function that continues. Returns its first value, and the call, which is still open."""
        call, continues = await self.start(selector, arguments)
        if not continues:
            raise ViolationError(f"{selector} does not continue")
        return await call.receive(), call

    async def start(self, selector: str, arguments: object) -> tuple[Call, bool]:
        call = Call(self, await self.session.open())
        # A responder may refuse the call, and close, before the arguments are complete.
        with contextlib.suppress(ClosedError):
            await call.send(self.spelling.call_header(selector))
            await call.send(arguments)
        error, continues = self.spelling.outcome_of(await call.receive())
        if error is None:
            return call, continues
        if not self.spelling.manner.leaves_at_error and (value := await call.receive()) is not None:
            raise ViolationError(f"an error with the value {value!r}")
        await self.finish(call)
        raise RemoteError(error)

    async def finish(self, call: Call) -> None:
        if self.spelling.manner.waits_for_close:
            await call.channel.closed()
        call.channel.close()

    async def accept_all(self) -> None:
        while channel := await self.session.accept():
            task = asyncio.create_task(self.answer(Call(self, channel)))
            self.answering.add(task)
            task.add_done_callback(self.answering.discard)

    async def answer(self, call: Call) -> None:
        try:
            if self.early_answers:
                await self.answer_early(call, self.early_answers.pop(0))
            else:
                call.channel.confirm()
                await self.dispatch(call)
        except ClosedError:
            # The caller has cancelled the call.
            pass
        except Exception as failure:
            self.session.end(failure)
        call.channel.close()

    async def answer_early(self, call: Call, value: object) -> None:
        await call.answer(value)
        call.channel.close_write()
        call.channel.confirm()
        self.spelling.selector_of(await call.receive())
        await call.receive()

    async def dispatch(self, call: Call) -> None:
        selector = "/" + self.spelling.selector_of(await call.receive()).replace(".", "/").removeprefix("/")
        try:
            if selector[1:] not in self.functions:
                raise RemoteError(f"not found: {selector}")
            await self.functions[selector[1:]](call, await call.receive())
        except RemoteError as error:
            await call.answer(error=str(error))


@contextlib.asynccontextmanager
async def talking(carrier: Carrier, spelling: Spelling, functions: dict[str, Function] | None = None) -> AsyncIterator[Peer]:
    """Yields a peer. On a violation, the block fails with the most recent messages attached as a note."""
    peer = Peer(carrier, spelling, functions or {})
    try:
        try:
            yield peer
        finally:
            await peer.session.close()
            await asyncio.wait([peer.acceptor, *peer.answering])
            # Any other error is a consequence of this one.
            if peer.session.failure:
                raise peer.session.failure
    except Exception as failure:
        failure.add_note("\n  ".join([f"the last messages ({spelling}):", *peer.session.transcript]))
        raise


@contextlib.asynccontextmanager
async def serving(scheme: str, spelling: Spelling, functions: dict[str, Function], needs_origin: bool = True) -> AsyncIterator[str]:
    """Serves functions for the duration of a block, and yields their address. A violation in any session fails the block."""

    async def serve(carrier: Carrier) -> None:
        async with talking(carrier, spelling, functions) as peer:
            await peer.session.ended.wait()

    async def arrive(carrier: Carrier) -> None:
        await asyncio.wait([sessions.create_task(serve(carrier))])

    with tempfile.TemporaryDirectory() as folder:
        async with asyncio.TaskGroup() as sessions, listening(scheme, folder, arrive, needs_origin) as address:
            yield address

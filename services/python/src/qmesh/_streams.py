"""The two ends of a stream, with the protocol's credit."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from msgspec import Raw

from . import _frames
from ._codec import Codec
from ._errors import Code, InvalidValueError, StreamError, code_of, marked

Send = Callable[[tuple[Any, ...]], None]


class Inflow:
    """The receiving end. It grants credit as its items are consumed."""

    def __init__(self, send: Send, id: int, codec: Codec) -> None:
        self._send, self._id, self._codec = send, id, codec
        self._items: deque[Raw] = deque()
        self._changed = asyncio.Event()
        self._consumed = 0
        self._end: BaseException | None = None

    def push(self, item: Raw) -> None:
        if self._end is None:
            self._items.append(item)
            self._changed.set()

    def end(self, frame: _frames.End) -> None:
        if frame.code is None:
            self.close(StopAsyncIteration())
        else:
            self.close(marked(StreamError(code_of(frame.code), frame.message or ""), is_internal=frame.is_internal))

    def close(self, error: BaseException) -> None:
        """Raises `error` after the items that have arrived."""
        if self._end is None:
            self._end = error
            self._changed.set()

    def __aiter__(self) -> "Inflow":
        return self

    async def __anext__(self) -> Any:
        while not self._items:
            if self._end is not None:
                raise self._end
            self._changed.clear()
            await self._changed.wait()
        self._consumed += 1
        if self._consumed == _frames.STREAM_CREDIT // 2 and self._end is None:
            self._send((_frames.CREDIT, self._id, self._consumed))
            self._consumed = 0
        try:
            return self._codec.decode(self._items.popleft())
        except InvalidValueError as error:
            raise StreamError(Code.INVALID_ARGUMENT, f"an item of the stream is invalid: {error}") from None


class Outflow:
    """The sending end. It asks its source for an item only when it has the credit to send it."""

    def __init__(self, send: Send, id: int, codec: Codec) -> None:
        self._send, self._id, self._codec = send, id, codec
        self._credit = _frames.STREAM_CREDIT
        self._granted = asyncio.Event()

    def grant(self, count: int) -> None:
        self._credit += count
        self._granted.set()

    async def pump(self, source: Any) -> None:
        """Sends all items, but no `END`, and closes the source."""
        items = aiter(source)
        try:
            async for item in items:
                self._send((_frames.ITEM, self._id, self._codec.encode(item)))
                self._credit -= 1
                while self._credit <= 0:
                    self._granted.clear()
                    await self._granted.wait()
        finally:
            if close := getattr(items, "aclose", None):
                await close()

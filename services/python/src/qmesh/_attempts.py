"""Runs one attempt of a step on the program's own event loop, or in a thread."""

import asyncio
import functools
import inspect
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, TypeVar, overload

from msgspec import Raw

from . import _events, _frames
from ._calls import Request, call, packed
from ._connection import logger
from ._errors import CallError, Code, Error, InvalidValueError
from ._invocation import Invocation, RejectedError, call_error_in
from ._run_values import RecordedCodec, recorded_codec
from ._steps import Step

T = TypeVar("T")
CHECKPOINT_BYTES_MAX = 16 << 10

_current: "ContextVar[Attempt | None]" = ContextVar("qmesh.attempt", default=None)


class Attempt:
    """One attempt of a step. Its methods do not block, and also work in the step's thread."""

    def __init__(self, invocation: Invocation, sent: _events.Attempted) -> None:
        #: The same in all attempts of the step. Pass it to other systems as an idempotency key.
        self.id = sent.id
        #: Counts from 1.
        self.number = sent.number
        #: Whether the result is no longer wanted. A step in a thread should then raise.
        self.is_cancelled = False
        self._invocation = invocation
        self._checkpoint = sent.checkpoint
        self._is_in_thread = False
        self._is_heartbeat_due = False
        self._heartbeats: asyncio.Task[None] | None = None

    @overload
    def checkpoint(self, hint: type[T]) -> T | None: ...
    @overload
    def checkpoint(self, hint: object = ...) -> Any: ...
    def checkpoint(self, hint: object = Any) -> Any:
        """The checkpoint of the step's latest heartbeat, or None."""
        if self._checkpoint == _frames.NIL:
            return None
        return recorded_codec(hint, "a checkpoint").decode(self._checkpoint)

    def heartbeat(self, checkpoint: object = None, hint: object = None) -> None:
        """Reports that the step is alive, and stores a checkpoint for its next attempt.

        `hint` is the type of the checkpoint, if its class does not tell all of that.
        """
        if checkpoint is not None:
            raw = recorded_codec(hint or type(checkpoint), "a checkpoint").encode(checkpoint)
            if len(raw) > CHECKPOINT_BYTES_MAX:
                raise ValueError(
                    f"the checkpoint has {len(raw)} bytes, and the limit is {CHECKPOINT_BYTES_MAX}; "
                    "store the data elsewhere, and its position in the checkpoint"
                )
            self._checkpoint = raw
        if not self._is_heartbeat_due and not self._invocation.is_answered:
            self._is_heartbeat_due = True
            self._invocation.connection.loop.call_soon_threadsafe(self._start_heartbeats)

    def _start_heartbeats(self) -> None:
        if self._heartbeats is None or self._heartbeats.done():
            self._heartbeats = asyncio.create_task(self._send_heartbeats())

    async def _send_heartbeats(self) -> None:
        """Sends one at a time, each with the latest checkpoint."""
        connection = self._invocation.connection
        while self._is_heartbeat_due and connection.is_open and not self._invocation.is_answered:
            self._is_heartbeat_due = False
            arguments = packed({"attempt_id": self.id, "attempt_number": self.number, "checkpoint": self._checkpoint})
            try:
                if await call(Request("", "heartbeat", None, arguments)):
                    self._cancel()
            except CallError as error:
                if not self.is_cancelled:
                    logger.warning("the heartbeat of a step has failed: %s", error)

    async def _flush(self) -> None:
        """Waits until the node has the latest checkpoint."""
        if self._is_heartbeat_due:
            self._start_heartbeats()
        if self._heartbeats is not None:
            await self._heartbeats

    def _cancel(self) -> None:
        self.is_cancelled = True
        # A thread cannot be stopped. Answering before its end would let a compensation overtake it.
        if not self._is_in_thread and not self._invocation.is_answered:
            self._invocation.cancel()


def attempt() -> Attempt:
    """Returns the attempt of the step that is running, also in its tasks and `asyncio.to_thread` calls."""
    running = _current.get()
    if running is None:
        raise RuntimeError("qmesh.attempt() works only in a function that flow.step or flow.undo_step runs")
    return running


async def run_attempt(invocation: Invocation, sent: _events.Attempted, step: Step) -> None:
    if step.is_cancelled:
        raise asyncio.CancelledError
    running = step.attempt = Attempt(invocation, sent)
    _current.set(running)
    try:
        result = await _run_function(running, step)
    except asyncio.CancelledError:
        running.is_cancelled = True
        raise
    except Error as error:
        raise Error(Code.FAILED_PRECONDITION, error.message) from error
    except Exception as error:
        if running.is_cancelled:
            raise asyncio.CancelledError from error
        name = invocation.offer.name(invocation.frame)
        logger.warning("attempt %d of %s raised an exception", sent.number, name, exc_info=error)
        await running._flush()
        raise Error(Code.UNKNOWN, _describe(error)) from error
    step.sent = None if step.codec is None else _encode(step.codec, result)
    invocation.reply(step.sent)


async def _run_function(running: Attempt, step: Step) -> Any:
    args, kwargs = step.arguments()
    if inspect.iscoroutinefunction(step.function):
        return await step.function(*args, **kwargs)
    result = await asyncio.to_thread(_run_in_thread, running, functools.partial(step.function, *args, **kwargs))
    running._is_in_thread = False
    if not inspect.isawaitable(result):
        return result
    # A lambda or a decorator has only made the coroutine.
    if running.is_cancelled:
        running._cancel()
    return await result


def _run_in_thread(running: Attempt, function: Callable[[], T]) -> T:
    # `_cancel` uses these two in the opposite order, so it either prevents the function or waits for it.
    running._is_in_thread = True
    if running.is_cancelled:
        raise asyncio.CancelledError
    try:
        return function()
    except StopIteration as error:
        # A future cannot hold this exception, and would never end.
        raise RuntimeError("the step's function raised StopIteration") from error


def _encode(codec: RecordedCodec, result: Any) -> Raw:
    try:
        return codec.encode(result)
    except InvalidValueError as error:
        message = f"the result does not fit the return hint of the step's function: {error}"
        raise RejectedError("unknown", "bad_reply", message) from None


def _describe(error: Exception) -> str:
    cause = call_error_in(error)
    is_internal = cause is not None and cause.is_internal
    return type(error).__name__ if is_internal or not str(error) else f"{type(error).__name__}: {error}"

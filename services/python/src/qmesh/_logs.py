"""Copies the records of `logging` to the node, which keeps them with the trace of their handler.

A log handler of our own would turn off `basicConfig` and `lastResort`, `dictConfig` would remove it, and it would
bypass the redaction of the program's log handlers. So a record factory gives each of those a last filter instead.
That filter sees what its log handler is about to write, and lets everything pass.
"""

import asyncio
import copy
import json
import logging
import logging.handlers
import threading
import weakref
from collections.abc import Callable
from numbers import Number
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from . import _frames
from ._context import adopted_trace, current
from ._flow_loop import FlowLoop

if TYPE_CHECKING:
    from ._connection import Connection

#: Longer texts are cut. A stack keeps its end, where the exception was raised.
TEXT_BYTES_MAX = 4096
#: The attributes of a record that do not come from `extra`.
STANDARD_ATTRIBUTES = {*vars(logging.LogRecord("", 0, "", 0, "", None, None)), "message", "asctime"}


class _Output(NamedTuple):
    """What one log handler makes of a record."""

    level: int
    #: The whole line if `is_rewritten`.
    message: str
    exception: tuple[str, str, str] | None
    fields: dict[str, str]
    #: Whether the formatter has changed the message or the stack.
    is_rewritten: bool


class _Copy:
    """A record on its way through the log handlers. It is sent after the last one."""

    def __init__(self, record: logging.LogRecord, last_handler: logging.Handler, connection: "Connection") -> None:
        self._key = _key(record)
        self._logger = record.name
        self._msg = record.msg
        self._args = record.args
        self._last_handler = last_handler
        self._connection = connection
        self._invocation = current.get()
        self._adopted_trace = adopted_trace.get() or {}
        self._outputs: list[_Output] = []
        self._is_filtered = False
        # If a filter drops the record, only its release shows that no log handler follows.
        self._finish = weakref.finalize(record, self._send)

    def add(self, handler: logging.Handler, record: logging.LogRecord) -> None:
        is_filtered = record.msg is not self._msg or record.args is not self._args
        if is_filtered and not self._is_filtered:
            # The earlier log handlers have written what this one's filter redacts.
            self._outputs.clear()
            self._is_filtered = True
        if is_filtered == self._is_filtered and (output := _output(handler, record)):
            self._outputs.append(output)
        if handler is self._last_handler:
            self._finish()

    def _send(self) -> None:
        _copies.pop(self._key, None)
        if not self._outputs:
            return
        output = next((output for output in self._outputs if output.is_rewritten), self._outputs[-1])
        if not self._connection.admits_record(is_error=output.level >= logging.ERROR):
            return
        words = [output.message]
        for name, value in output.fields.items():
            if all(other.fields.get(name) == value for other in self._outputs):
                words.append(f"{name}={_quoted(value)}")
        id = 0
        traceparent = self._adopted_trace.get("traceparent")
        tracestate = self._adopted_trace.get("tracestate")
        if (invocation := self._invocation) is not None:
            id = invocation.frame.id if invocation.connection is self._connection else 0
            traceparent = invocation.context().traceparent
            tracestate = invocation.context().tracestate
        content = _level(output.level), _cut(self._logger), _cut(" ".join(words)), output.exception
        self._connection.send_record((_frames.LOG, id, *content, traceparent, tracestate))


class _Observer(logging.Filter):
    """The last filter of a log handler."""

    def __init__(self, handler: logging.Handler) -> None:
        super().__init__()
        self._handler = handler

    def filter(self, record: logging.LogRecord) -> bool:
        if not _thread.is_formatting and (pending := _copies.get(_key(record))):
            pending.add(self._handler, record)
        return True


class _Thread(threading.local):
    #: Formatting a record may log another one.
    is_formatting = False


_thread = _Thread()
_copies: dict[object, _Copy] = {}
_is_installed = False


def install(any_connection: "Callable[[], Connection | None]") -> None:
    """Starts copying. `any_connection` returns the connection for a record that no handler has written."""
    global _is_installed
    if _is_installed:
        return
    _is_installed = True
    make_record = logging.getLogRecordFactory()

    def make_observed_record(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record = make_record(*args, **kwargs)
        # `makeLogRecord` makes a record without a name, and fills it in later.
        if _thread.is_formatting or not isinstance(record.name, str):
            return record
        if isinstance(loop := asyncio._get_running_loop(), FlowLoop) and loop.is_silent:
            # A workflow's replay repeats its records. No log handler takes this level.
            record.levelno = logging.NOTSET - 1
            return record
        invocation = current.get()
        connection = invocation.connection if invocation and invocation.connection.is_open else any_connection()
        if connection is not None and (handlers := _handlers_of(record)):
            for handler in handlers:
                _observe(handler)
            _copies[_key(record)] = _Copy(record, handlers[-1], connection)
        return record

    logging.setLogRecordFactory(make_observed_record)


def _key(record: logging.LogRecord) -> object:
    """Identifies a record, also after a filter has replaced it with a copy."""
    return record.thread, record.created, record.lineno


def _handlers_of(record: logging.LogRecord) -> list[logging.Handler]:
    """The log handlers that may write a record, in their order. None counts unless the record reaches the root logger."""
    logger = logging.getLogger(record.name)
    handlers = list(logger.handlers)
    while logger.parent is not None:
        if not logger.propagate:
            return []
        logger = logger.parent
        handlers += logger.handlers
    if not handlers and logging.lastResort:
        handlers = [logging.lastResort]
    # A buffer writes nothing itself, and its target may redact.
    silent = logging.NullHandler, logging.handlers.BufferingHandler
    return [handler for handler in handlers if record.levelno >= handler.level and not isinstance(handler, silent)]


def _observe(handler: logging.Handler) -> None:
    if not (handler.filters and isinstance(handler.filters[-1], _Observer)):
        # Removing from the list would let another thread skip a filter.
        own_filters = [each for each in handler.filters if not isinstance(each, _Observer)]
        handler.filters = [*own_filters, _Observer(handler)]


def _output(handler: logging.Handler, record: logging.LogRecord) -> _Output | None:
    _thread.is_formatting = True
    handler.acquire()
    try:
        return _format(handler, copy.copy(record))
    except Exception:
        # The log handler is about to meet the same error, and reports it.
        return None
    finally:
        handler.release()
        _thread.is_formatting = False


def _format(handler: logging.Handler, record: logging.LogRecord) -> _Output | None:
    line: object = handler.format(record)
    if not isinstance(line, str):
        return None
    # The standard formatter leaves both in the record.
    message = getattr(record, "message", None)
    stack = str(record.exc_text or "")
    error = record.exc_info[1] if isinstance(record.exc_info, tuple) else None
    if not isinstance(message, str) or message not in line or stack not in line or (error is not None and not stack):
        return _Output(record.levelno, line, None, {}, is_rewritten=True)
    # What the program does not print may be secret.
    fields = {name: value for name, value in _fields(record).items() if value in line}
    exception = None if error is None else _exception(error, stack)
    return _Output(record.levelno, message, exception, fields, is_rewritten=False)


def _fields(record: logging.LogRecord) -> dict[str, str]:
    """The plain values of `extra`. Other objects are left out, because they often hold requests."""
    return {
        name: str(value)
        for name, value in vars(record).items()
        if name not in STANDARD_ATTRIBUTES and isinstance(value, str | Number | UUID)
    }


def _quoted(value: str) -> str:
    return value if value.split() == [value] else json.dumps(value, ensure_ascii=False)


def _level(number: int) -> str:
    if number >= logging.ERROR:
        return "error"
    if number >= logging.WARNING:
        return "warn"
    return "info" if number >= logging.INFO else "debug"


def _exception(error: BaseException, stack: str) -> tuple[str, str, str]:
    kind = type(error)
    name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
    try:
        text = str(error)
    except Exception:
        # The stack says so.
        text = ""
    return _cut(name), _cut(text if text in stack else ""), _cut(stack, keeps_end=True)


def _cut(text: str, *, keeps_end: bool = False) -> str:
    data = text.encode(errors="replace")
    return (data[-TEXT_BYTES_MAX:] if keeps_end else data[:TEXT_BYTES_MAX]).decode(errors="ignore")

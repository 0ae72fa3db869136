"""Copies the records of `logging` to the node, which keeps them with the trace of their handler.

It copies only text that the program's own log handlers have formatted, so their levels, filters and redactions apply.
"""

import logging
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from . import _frames
from ._context import adopted_trace, current

if TYPE_CHECKING:
    from ._connection import Connection

#: Longer texts are cut. A stack keeps its end, where the exception was raised.
TEXT_BYTES_MAX = 4096


class _Thread(threading.local):
    #: The record that a log handler has last formatted, which a filter may have replaced.
    record: logging.LogRecord | None = None
    #: What each log handler has made of that record. It is None while the thread does not log.
    lines: list[str] | None = None
    is_copying = False


_thread = _Thread()
_is_installed = False


def install(any_connection: "Callable[[], Connection | None]") -> None:
    """Starts copying. `any_connection` returns the connection for a record that no handler has written."""
    global _is_installed
    if _is_installed:
        return
    _is_installed = True
    call_handlers, format_record = logging.Logger.callHandlers, logging.Handler.format

    def format_and_note(self: logging.Handler, record: logging.LogRecord) -> str:
        line = format_record(self, record)
        if _thread.lines is not None and isinstance(line, str):
            _thread.lines.append(line)
            _thread.record = record
        return line

    def call_handlers_and_copy(self: logging.Logger, record: logging.LogRecord) -> None:
        # Formatting a record may log another one.
        outer = _thread.record, _thread.lines
        lines: list[str] = []
        _thread.record, _thread.lines = None, lines
        try:
            call_handlers(self, record)
            formatted: logging.LogRecord | None = _thread.record
        finally:
            _thread.record, _thread.lines = outer
        if formatted is not None and not _thread.is_copying and _reaches_root(self):
            _thread.is_copying = True
            try:
                _copy(formatted, lines, any_connection)
            finally:
                _thread.is_copying = False

    # A handler on the root logger would turn off `basicConfig` and the default output, and `dictConfig` would remove it.
    logging.Handler.format = format_and_note  # type: ignore[method-assign]
    logging.Logger.callHandlers = call_handlers_and_copy  # type: ignore[method-assign]


def _reaches_root(logger: logging.Logger) -> bool:
    return logger.parent is None or (logger.propagate and _reaches_root(logger.parent))


def _copy(record: logging.LogRecord, lines: list[str], any_connection: "Callable[[], Connection | None]") -> None:
    id, invocation = 0, current.get()
    connection: Connection | None
    if invocation is not None and invocation.connection.is_open:
        connection, id = invocation.connection, invocation.frame.id
    else:
        connection = any_connection()
    if connection is None or not connection.admits_record(is_error=record.levelno >= logging.ERROR):
        return
    if invocation is not None:
        traceparent, tracestate = invocation.context().traceparent, invocation.context().tracestate
    else:
        trace = adopted_trace.get() or {}
        traceparent, tracestate = trace.get("traceparent"), trace.get("tracestate")
    message, exception = _content(record, lines)
    connection.send_record((_frames.LOG, id, _level(record.levelno), _cut(str(record.name)), message, exception, traceparent, tracestate))


def _level(number: int) -> str:
    if number >= logging.ERROR:
        return "error"
    if number >= logging.WARNING:
        return "warn"
    return "info" if number >= logging.INFO else "debug"


def _content(record: logging.LogRecord, lines: list[str]) -> tuple[str, tuple[str, str, str] | None]:
    """Returns the message and the exception. If a formatter has changed either, its whole line is the message."""
    # The standard formatter leaves both in the record.
    message, stack = getattr(record, "message", None), str(record.exc_text or "")
    error = record.exc_info[1] if isinstance(record.exc_info, tuple) else None
    if not isinstance(message, str) or (error is not None and not stack):
        return _cut(lines[-1]), None
    for line in lines:
        if message not in line or stack not in line:
            return _cut(line), None
    return _cut(message), None if error is None else _exception(error, stack)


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

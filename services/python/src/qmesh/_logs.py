"""Copies the records of `logging` to the node, which keeps them with the trace of their handler."""

import logging
import threading
import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING

from . import _frames
from ._context import adopted_trace, current

if TYPE_CHECKING:
    from ._connection import Connection

#: Longer texts are cut. A stack keeps its end, where the exception was raised.
TEXT_BYTES_MAX = 4096

_thread = threading.local()
_is_installed = False


def install(any_connection: "Callable[[], Connection | None]") -> None:
    """Starts copying. `any_connection` returns the connection for a record that no handler has written."""
    global _is_installed
    if _is_installed:
        return
    _is_installed = True
    call_handlers = logging.Logger.callHandlers

    # A handler on the root logger would turn off `basicConfig` and the default output, and `dictConfig` would remove it.
    def call_handlers_and_copy(self: logging.Logger, record: logging.LogRecord) -> None:
        # The handlers come first, because their filters may redact the record.
        call_handlers(self, record)
        # Formatting the record may log again.
        if getattr(_thread, "is_copying", False) or not _reaches_root(self):
            return
        _thread.is_copying = True
        try:
            _copy(record, any_connection)
        finally:
            _thread.is_copying = False

    logging.Logger.callHandlers = call_handlers_and_copy  # type: ignore[method-assign]


def _reaches_root(logger: logging.Logger) -> bool:
    return logger.parent is None or (logger.propagate and _reaches_root(logger.parent))


def _copy(record: logging.LogRecord, any_connection: "Callable[[], Connection | None]") -> None:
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
    logger, message = _text(lambda: record.name), _text(record.getMessage)
    connection.send_record((_frames.LOG, id, _level(record.levelno), logger, message, _exception(record), traceparent, tracestate))


def _level(number: int) -> str:
    if number >= logging.ERROR:
        return "error"
    if number >= logging.WARNING:
        return "warn"
    return "info" if number >= logging.INFO else "debug"


def _exception(record: logging.LogRecord) -> tuple[str, str, str] | None:
    if not isinstance(record.exc_info, tuple) or (error := record.exc_info[1]) is None:
        return None
    kind = type(error)
    name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
    stack = _text(lambda: record.exc_text or "".join(traceback.format_exception(error)), keeps_end=True)
    return _text(lambda: name), _text(lambda: error), stack


def _text(produce: Callable[[], object], *, keeps_end: bool = False) -> str:
    try:
        text = str(produce()).encode(errors="replace")
    except Exception as error:
        return f"(formatting raised {type(error).__name__})"
    return (text[-TEXT_BYTES_MAX:] if keeps_end else text[:TEXT_BYTES_MAX]).decode(errors="ignore")

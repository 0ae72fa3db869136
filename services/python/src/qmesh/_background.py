"""The event loop that outlives those of the program. One thread of each process runs it."""

import asyncio
import concurrent.futures
import os
import sys
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

from . import _gevent

T = TypeVar("T")

#: None until the first `submit`.
loop: asyncio.AbstractEventLoop | None = None
_lock = threading.Lock()
#: The loops of ancestors, whose finalizers must not run in a forked child.
_inherited: list[object] = []


def submit(coroutine: Coroutine[Any, Any, T]) -> "concurrent.futures.Future[T]":
    return asyncio.run_coroutine_threadsafe(coroutine, _started_loop())


def _started_loop() -> asyncio.AbstractEventLoop:
    global loop
    with _lock:
        if loop is not None:
            return loop
        started = loop = asyncio.new_event_loop()
    if _gevent.has_patched_threads():
        _gevent.start(started)
    else:
        threading.Thread(target=started.run_forever, name="qmesh-blocking", daemon=True).start()
    return started


def _after_fork() -> None:
    global _lock, loop
    _inherited.append(loop)
    _lock, loop = threading.Lock(), None


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_after_fork)

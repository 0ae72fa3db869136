"""Runs an event loop in a greenlet as if that were a thread.

gevent turns threads into greenlets. But asyncio keeps the running loop for each thread of the system, so every other
greenlet would see this loop: `qmesh.wait`, `asyncio.run` and Django's ORM would all refuse to run.
"""

import asyncio
import os
import sys


def has_patched_threads() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def start(loop: asyncio.AbstractEventLoop) -> None:
    gevent = sys.modules["gevent"]
    runner = gevent.spawn_raw(_run_hidden, loop)
    if sys.platform != "win32":
        # Unlike a thread, a greenlet survives a fork, and would take the wake-ups of the parent's loop.
        os.register_at_fork(after_in_child=lambda: gevent.kill(runner))


def _run_hidden(loop: asyncio.AbstractEventLoop) -> None:
    """Runs the loop in the current greenlet, and hides it from the others."""
    greenlet = sys.modules["greenlet"]
    own = greenlet.getcurrent()
    loop_of_others = asyncio._get_running_loop()

    def on_switch(event: str, greenlets: tuple[object, object]) -> None:
        nonlocal loop_of_others
        origin, target = greenlets
        if target is own:
            loop_of_others = asyncio._get_running_loop()
            asyncio._set_running_loop(loop)
        elif origin is own:
            asyncio._set_running_loop(loop_of_others)
        if earlier_tracer is not None:
            earlier_tracer(event, greenlets)

    earlier_tracer = greenlet.settrace(on_switch)
    asyncio._set_running_loop(None)
    loop.run_forever()

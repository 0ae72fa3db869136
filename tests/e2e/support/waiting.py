"""Polls for something that is expected to happen."""

import time
from collections.abc import Callable
from typing import TypeVar

Found = TypeVar("Found")

# The default limit, in seconds.
PATIENCE = 30


def wait(
    what: str, ready: Callable[[], Found | None], seconds: float = PATIENCE, interval: float = 0.05
) -> Found:
    """Polls until `ready` returns a true value, and returns that value."""
    end = time.monotonic() + seconds
    while not (found := ready()):
        assert time.monotonic() < end, f"{what}: not within {seconds} s"
        time.sleep(interval)
    return found


def seconds_until(
    what: str, ready: Callable[[], object], seconds: float = PATIENCE, interval: float = 0.05
) -> float:
    """Like `wait`, but returns how long it took."""
    began = time.monotonic()
    wait(what, ready, seconds, interval)
    return time.monotonic() - began


def wait_for_value(
    what: str,
    read: Callable[[], Found],
    is_right: Callable[[Found], object] = bool,
    seconds: float = PATIENCE,
    interval: float = 0.05,
    tolerate: tuple[type[Exception], ...] = (),
) -> Found:
    """Polls until `read` returns a right value. A failure shows the last value, or the last tolerated error."""
    end = time.monotonic() + seconds
    while True:
        last: object
        try:
            last = found = read()
            if is_right(found):
                return found
        except tolerate as error:
            last = error
        assert time.monotonic() < end, f"{what}: not within {seconds} s; last seen: {last}"
        time.sleep(interval)

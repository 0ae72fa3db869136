"""Middleware that connects an HTTP request to the calls that it makes."""

import asyncio
import re
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from ._context import adopted_trace

Event = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Event]]
Send = Callable[[Event], Awaitable[None]]

_TRACEPARENT = re.compile(r"(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}")
#: W3C Trace Context lets longer values be dropped.
TRACESTATE_CHARACTERS_MAX = 512


class ASGIMiddleware:
    """Continues a request's trace in its calls, and cancels its handler if the client disconnects before the response is complete."""

    def __init__(self, app: Callable[[Event, Receive, Send], Awaitable[None]], *, cancel_on_disconnect: bool = True) -> None:
        self._app, self._cancels = app, cancel_on_disconnect

    async def __call__(self, scope: Event, receive: Receive, send: Send) -> None:
        token = adopted_trace.set(_trace_of(scope))
        try:
            if scope["type"] == "http" and self._cancels:
                await self._until_disconnect(scope, receive, send)
            else:
                await self._app(scope, receive, send)
        finally:
            adopted_trace.reset(token)

    async def _until_disconnect(self, scope: Event, receive: Receive, send: Send) -> None:
        # One event is read ahead, so a request's body keeps its backpressure.
        events: asyncio.Queue[Event] = asyncio.Queue(1)
        is_complete = False

        async def watch() -> None:
            while (event := await receive())["type"] != "http.disconnect":
                await events.put(event)
            if not is_complete:
                scope_of_app.reschedule(0)
            while True:
                await events.put(event)

        async def send_and_note(event: Event) -> None:
            nonlocal is_complete
            is_complete = is_complete or (event["type"] != "http.response.start" and not event.get("more_body"))
            await send(event)

        try:
            async with asyncio.timeout(None) as scope_of_app:
                watching = asyncio.create_task(watch())
                try:
                    await self._app(scope, events.get, send_and_note)
                finally:
                    watching.cancel()
        except TimeoutError:
            if not scope_of_app.expired():
                raise


def _trace_of(scope: Event) -> dict[str, str] | None:
    headers = scope.get("headers", ())
    parents = [value.decode("latin-1").strip() for name, value in headers if name == b"traceparent"]
    trace = {"traceparent": parents[0]} if len(parents) == 1 and _TRACEPARENT.fullmatch(parents[0]) else {}
    # A trace that only the nodes retain has no `traceparent`.
    state = ",".join(value.decode("latin-1") for name, value in headers if name == b"tracestate")
    if 0 < len(state) <= TRACESTATE_CHARACTERS_MAX and state.isascii() and state.isprintable():
        trace["tracestate"] = state
    return trace or None

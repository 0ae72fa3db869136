"""Services, clients, errors, context and streams."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator
from typing import Any

import pytest
import qmesh
from support import eventually

pytestmark = pytest.mark.usefixtures("node")
TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"


@qmesh.service("test.Calls")
class Calls:
    def __init__(self) -> None:
        self.started, self.cancelled, self.released = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.produced = 0
        self.background: asyncio.Task[dict[str, Any]] | None = None

    async def inspect(self) -> dict[str, Any]:
        context = qmesh.context()
        return {"caller": context.caller, "remaining": context.remaining, "trace": context.traceparent, "metadata": context.metadata}

    async def nested(self, in_thread: bool = False) -> dict[str, Any]:
        call = qmesh.client(Calls).inspect()
        return await (asyncio.to_thread(qmesh.wait, call) if in_thread else call)

    async def without_deadline(self) -> dict[str, Any]:
        return await qmesh.client(Calls, detached=True).inspect()

    async def detach(self) -> None:
        async def later() -> dict[str, Any]:
            await self.released.wait()
            return await qmesh.client(Calls).inspect()

        self.background = asyncio.create_task(later())

    async def refuse(self) -> None:
        raise qmesh.Error(qmesh.Code.NOT_FOUND, "no pear")

    async def forward(self) -> None:
        await qmesh.client(Calls).refuse()

    async def crash(self) -> None:
        raise ValueError("a secret")

    async def lie(self, kind: str) -> int:
        wrong: dict[str, Any] = {"type": "x", "object": object(), "size": "x" * (80 << 20) if kind == "size" else ""}
        return wrong[kind]  # type: ignore[no-any-return]

    async def hang(self, depth: int = 0) -> None:
        if depth:
            return await qmesh.client(Calls).hang(depth - 1)
        self.started.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.cancelled.set()

    @qmesh.one_way
    async def notify(self) -> None:
        await self.released.wait()
        self.started.set()

    async def count(self, to: int, then_fail: bool = False) -> AsyncIterator[int]:
        try:
            for self.produced in range(to):
                yield self.produced
        finally:
            self.cancelled.set()
        if then_fail:
            raise qmesh.Error(qmesh.Code.OUT_OF_RANGE, "no more")

    async def total(self, numbers: AsyncIterable[int], start: int = 0) -> int:
        return start + sum([number async for number in numbers])

    async def double(self, numbers: AsyncIterable[int]) -> AsyncIterator[int]:
        async for number in numbers:
            yield 2 * number


@pytest.fixture
async def served() -> AsyncIterator[Calls]:
    async with qmesh.serve(service := Calls()):
        yield service


async def numbers(count: int, error: Exception | None = None) -> AsyncIterator[int]:
    for number in range(count):
        yield number
    if error:
        raise error


async def request(app: Any, headers: list[tuple[bytes, bytes]], disconnected: asyncio.Event) -> None:
    async def receive() -> dict[str, Any]:
        await disconnected.wait()
        return {"type": "http.disconnect"}

    await qmesh.ASGIMiddleware(app)({"type": "http", "headers": headers}, receive, lambda event: asyncio.sleep(0))


async def test_a_handler_sees_caller_deadline_and_metadata(served: Calls) -> None:
    seen = await qmesh.client(Calls, timeout=3, metadata={"tenant": "a"}, at="test", retries=0).inspect()
    assert (seen["caller"], seen["metadata"]) == ("node/test", {"tenant": "a"})
    assert 0 < seen["remaining"] <= 3


@pytest.mark.parametrize("in_thread", [False, True])
async def test_nested_calls_inherit_the_deadline_and_a_request_s_trace(served: Calls, in_thread: bool) -> None:
    seen: dict[str, Any] = {}

    async def app(*_: Any) -> None:
        seen.update(await qmesh.client(Calls, timeout=3).nested(in_thread))

    await request(app, [(b"traceparent", f"00-{TRACE}-00f067aa0ba902b7-01".encode())], asyncio.Event())
    assert seen["remaining"] <= 3 and TRACE in seen["trace"]


async def test_a_detached_call_has_its_own_deadline(served: Calls) -> None:
    assert (await qmesh.client(Calls, timeout=3).without_deadline())["remaining"] > 3


async def test_a_background_task_keeps_only_the_trace(served: Calls) -> None:
    await request(lambda *_: qmesh.client(Calls, timeout=3).detach(), [(b"traceparent", f"00-{TRACE}-00f067aa0ba902b7-01".encode())], asyncio.Event())
    served.released.set()
    assert served.background
    seen = await served.background
    assert seen["remaining"] > 3 and TRACE in seen["trace"]


async def test_a_disconnect_cancels_the_request_s_calls(served: Calls) -> None:
    await request(lambda *_: qmesh.client(Calls, timeout=600).hang(), [(b"traceparent", b"bad")], served.started)
    await served.cancelled.wait()


async def test_cancellation_reaches_nested_handlers(served: Calls) -> None:
    call = asyncio.create_task(qmesh.client(Calls, timeout=600).hang(depth=2))
    await served.started.wait()
    call.cancel()
    await served.cancelled.wait()


async def test_a_deadline_fails_the_call_and_cancels_its_handler(served: Calls) -> None:
    with pytest.raises(qmesh.Failure) as raised:
        await qmesh.client(Calls, timeout=0.5).hang()
    assert (raised.value.reason, raised.value.outcome, raised.value.code) == ("deadline_exceeded", "unknown", qmesh.Code.DEADLINE_EXCEEDED)
    await served.cancelled.wait()


async def test_a_declared_error_keeps_its_code(served: Calls) -> None:
    with pytest.raises(qmesh.ServiceError) as raised:
        await qmesh.client(Calls).refuse()
    assert (raised.value.code, raised.value.message, raised.value.outcome) == (qmesh.Code.NOT_FOUND, "no pear", "answered")


async def test_an_uncaught_error_of_a_callee_is_a_failure_with_its_code(served: Calls) -> None:
    with pytest.raises(qmesh.Failure) as raised:
        await qmesh.client(Calls).forward()
    assert (raised.value.code, raised.value.outcome) == (qmesh.Code.NOT_FOUND, "unknown")


async def test_an_exception_is_logged_and_only_its_type_is_sent(served: Calls, caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(qmesh.Failure, match="ValueError") as raised:
        await qmesh.client(Calls).crash()
    assert (raised.value.reason, raised.value.outcome) == ("panicked", "unknown")
    assert "a secret" in caplog.text and "a secret" not in str(raised.value)


@pytest.mark.parametrize("kind", ["type", "object", "size"])
async def test_a_wrong_result_is_a_bad_reply(served: Calls, kind: str) -> None:
    with pytest.raises(qmesh.Failure) as raised:
        await qmesh.client("test.Calls").lie(kind=kind)
    assert (raised.value.reason, raised.value.outcome) == ("bad_reply", "unknown")


async def test_calls_that_cannot_be_made_are_not_sent(served: Calls) -> None:
    for call in (qmesh.client("test.Absent", fail_fast=True).any(), qmesh.client(Calls).lie("x" * (80 << 20)), qmesh.client("test.Calls").absent()):
        with pytest.raises(qmesh.Failure) as raised:
            await call
        assert raised.value.outcome in ("not_sent", "not_executed")
    untyped: Any = qmesh.client(Calls)
    with pytest.raises(TypeError, match="missing a required argument: 'kind'"):
        untyped.lie()
    with pytest.raises(RuntimeError, match="await the call"):
        qmesh.wait(untyped.inspect())


async def test_a_one_way_call_does_not_wait(served: Calls) -> None:
    await qmesh.client(Calls).notify()
    served.released.set()
    await served.started.wait()


async def test_streams_flow_in_both_directions(served: Calls) -> None:
    calls = qmesh.client(Calls)
    assert [number async for number in calls.count(200)] == list(range(200))
    assert await calls.total(numbers(200), start=1) == 1 + sum(range(200))
    assert [number async for number in calls.double(numbers(200))] == list(range(0, 400, 2))
    assert [number async for number in qmesh.client("test.Calls").count.stream(to=2)] == [0, 1]
    assert await asyncio.to_thread(lambda: list(qmesh.blocking_client(Calls).count(40))) == list(range(40))


async def test_a_stream_has_backpressure_and_ends_with_its_reader(served: Calls) -> None:
    async for _ in qmesh.client(Calls).count(10**9):

        async def has_stopped() -> bool:
            before = served.produced
            for _ in range(20):
                await qmesh.client(Calls).inspect()
            return served.produced == before

        await eventually(has_stopped, True)
        break
    await served.cancelled.wait()


async def test_an_error_aborts_a_stream_after_its_items(served: Calls) -> None:
    seen = []
    with pytest.raises(qmesh.StreamError, match="no more") as raised:
        async for number in qmesh.client(Calls).count(3, then_fail=True):
            seen.append(number)
    assert (seen, raised.value.code) == ([0, 1, 2], qmesh.Code.OUT_OF_RANGE)


async def test_the_exception_of_an_upload_reaches_its_caller(served: Calls) -> None:
    with pytest.raises(OSError, match="disk"):
        await qmesh.client(Calls).total(numbers(3, OSError("disk")))


async def test_concurrency_is_bounded_and_an_inner_block_withdraws_only_its_own(served: Calls) -> None:
    @qmesh.service("test.Narrow", concurrency=2)
    class Narrow:
        running = 0

        async def enter(self) -> int:
            self.running += 1
            await qmesh.client(Calls).inspect()
            self.running -= 1
            return self.running + 1

    async with qmesh.serve(Narrow()):
        assert max(await asyncio.gather(*(qmesh.client(Narrow).enter() for _ in range(20)))) == 2
    await qmesh.client(Calls).inspect()


async def test_a_rejected_service_is_a_start_error() -> None:
    @qmesh.service("no name")
    class Nameless:
        pass

    with pytest.raises(qmesh.StartError):
        async with qmesh.serve(Nameless()):
            pass

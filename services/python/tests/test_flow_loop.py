"""asyncio within the function of a workflow, without a node: order, cancellation, refusals and eviction."""

import asyncio
import contextlib
import gc
import random
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest
import qmesh
from executions import driver, names, reason

pytestmark = pytest.mark.filterwarnings("error")


async def work(*args: object) -> None:
    pass


async def reserve(flow: qmesh.Flow, then: Any = None) -> str:
    await flow.step("reserve", work)
    flow.undo_step("release", work)
    if then is not None:
        await then()
    return "reserved"


async def busy(flow: qmesh.Flow) -> list[int]:
    """Its result depends on the order of all its tasks."""
    seen: list[int] = []
    lock = asyncio.Lock()
    slots = asyncio.Semaphore(3)
    queue: asyncio.Queue[int] = asyncio.Queue(2)
    is_half_done = asyncio.Event()

    async def produce(number: int) -> int:
        async with slots:
            await flow.step("produce", work, number, seen)
        async with lock:
            await queue.put(number)
        return number

    async def consume() -> None:
        for _ in range(8):
            seen.append(await queue.get())
            if len(seen) > 4:
                is_half_done.set()

    async with asyncio.TaskGroup() as group:
        group.create_task(consume())
        producers = [group.create_task(produce(number)) for number in range(8)]
        await is_half_done.wait()
        for producer in asyncio.as_completed(producers):
            seen.append(await producer)
    waits = [asyncio.create_task(flow.sleep(f"wait {number}", 1)) for number in range(8)]
    _, pending = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    for task in pending:
        task.cancel()
    await asyncio.gather(*pending, return_exceptions=True)
    return seen


@pytest.mark.parametrize("seed", range(10))
def test_the_same_events_give_the_same_commands(seed: int) -> None:
    choices = random.Random(seed)
    run = driver(busy)
    decisions = [run.start()]
    order: list[int] = []
    while ["return"] not in [command[:1] for command in decisions[-1]]:
        begun = sum(command[0] != "cancel" for commands in decisions for command in commands)
        order.append(choices.choice([number for number in range(begun) if number not in order]))
        decisions.append(run.done(order[-1]))
    # The first execution is alive, so the tasks of this one have other addresses.
    replay = driver(busy)
    assert [
        replay.start(is_live=False),
        *(replay.done(number, is_live=False) for number in order),
    ] == decisions


def test_the_loser_of_a_race_is_cancelled() -> None:
    async def function(flow: qmesh.Flow) -> bool:
        signal = asyncio.create_task(flow.signal("now"))
        await flow.sleep("month", 1)
        signal.cancel()
        await asyncio.wait([signal])
        return signal.cancelled()

    for ending, is_cancelled in [(("stopped", 1, "cancelled", ""), True), (("done", 1, None), False)]:
        run = driver(function)
        run.start()
        assert run.done(0) == [["cancel", 1]]
        assert run.send(*ending) == [["return", is_cancelled]]


@pytest.mark.parametrize("then", ["operation", "event", "gather", "caller"])
def test_a_cancelled_task_gets_its_result_and_is_cancelled_when_it_next_waits(then: str) -> None:
    async def branch(flow: qmesh.Flow) -> None:
        if then == "caller":
            await asyncio.create_task(reserve(flow))
            await flow.step("ship", work)
        elif then == "gather":
            await reserve(flow, lambda: asyncio.gather(flow.step("ship", work)))
        else:
            await reserve(flow, asyncio.Event().wait if then == "event" else lambda: flow.step("ship", work))

    async def function(flow: qmesh.Flow) -> bool:
        task = asyncio.create_task(branch(flow))
        await flow.sleep("patience", 1)
        task.cancel()
        await asyncio.wait([task])
        return task.cancelled()

    run = driver(function)
    assert names(run.start()) == ["sleep patience", "step reserve"]
    assert run.done(0) == [["cancel", 1]]
    assert run.done(1) == [["undo_step", "release"], ["return", True]]


def test_the_cancellation_by_a_task_group_ends_with_its_block() -> None:
    async def function(flow: qmesh.Flow) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(flow.step("fails", work))
                await reserve(flow)
        except* qmesh.OperationError:
            await flow.step("instead", work)

    run = driver(function)
    assert names(run.start()) == ["step reserve", "step fails"]
    assert run.stop(1, "error") == [["cancel", 0]]
    assert names(run.done(0)) == ["undo_step release", "step instead"]
    assert run.done(3) == [["return"]]


def test_a_task_group_does_not_swallow_the_cancellation_of_the_run() -> None:
    async def function(flow: qmesh.Flow) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(flow.sleep("month", 1))

    run = driver(function)
    run.start()
    assert run.stop(0, "cancelled") == [["fail", "cancelled", 0]]


async def within_timeout() -> None:
    async with asyncio.timeout(1):
        pass


async def poll() -> None:
    while True:
        await asyncio.sleep(0)


async def read_socket() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        await asyncio.get_running_loop().sock_recv(ours, 1)


@pytest.mark.parametrize(
    ("misuse", "expected"),
    [
        (lambda: asyncio.sleep(1), "use flow.sleep"),
        (within_timeout, "use flow.sleep"),
        (lambda: asyncio.wait_for(asyncio.Future(), 1), "use flow.sleep"),
        (lambda: asyncio.to_thread(print), "pass the blocking function to flow.step"),
        (read_socket, "does no I/O"),
        (lambda: qmesh.client("test.Stock").reserve(), "flow.call"),
        (lambda: qmesh.send("orders", ""), "move it into a step"),
        (lambda: next(iter(asyncio.as_completed([work()]))), "pass tasks"),
        (lambda: asyncio.wait([asyncio.gather(work())]), "pass a task"),
        (poll, "instead of polling"),
    ],
)
def test_what_a_replay_cannot_repeat_blocks_the_run_even_if_it_is_caught(misuse: Any, expected: str) -> None:
    async def function(flow: qmesh.Flow) -> None:
        with contextlib.suppress(BaseException):
            await misuse()

    run = driver(function)
    assert expected in reason(run.start())
    run.execution.close()


def test_a_task_that_is_woken_from_outside_blocks_the_run() -> None:
    shared = asyncio.Event()

    async def function(flow: qmesh.Flow) -> None:
        await asyncio.gather(shared.wait(), flow.step("sets", work))

    run = driver(function)
    run.start()
    shared.set()
    assert "has woken a task" in reason(run.done(0))
    run.execution.close()


def test_an_eviction_runs_finally_blocks_without_noise(caplog: pytest.LogCaptureFixture) -> None:
    left: list[str] = []

    async def months(flow: qmesh.Flow) -> AsyncIterator[None]:
        try:
            while True:
                await flow.sleep("month", 1)
                yield
        finally:
            left.append("generator")

    async def careful(flow: qmesh.Flow) -> None:
        try:
            await flow.signal("never")
        finally:
            try:
                await asyncio.gather(flow.step("clean", work), asyncio.Event().wait())
            finally:
                left.append("careful")
                raise KeyError

    async def stubborn(flow: qmesh.Flow) -> None:
        while True:
            with contextlib.suppress(asyncio.CancelledError):
                await flow.sleep("again", 1)

    async def function(flow: qmesh.Flow) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(careful(flow))
            group.create_task(stubborn(flow))
            async for _ in months(flow):
                pass

    run = driver(function)
    assert len(run.start()) == 3
    run.execution.close()
    assert sorted(left) == ["careful", "generator"]
    del run
    gc.collect()
    assert caplog.text == ""

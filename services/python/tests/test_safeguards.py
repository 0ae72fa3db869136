"""Handlers that wait, hang or never end."""

import asyncio
import contextlib
import threading
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest
import qmesh
from qmesh.testing import temporary_node
from support import eventually

#: Twice the default limit.
MANY = 512


@qmesh.service("test.Chain")
class Chain:
    def __init__(self) -> None:
        self.polls = 0
        self.released = asyncio.Event()

    async def descend(self, depth: int) -> int:
        await asyncio.sleep(0.01)
        return depth and 1 + await qmesh.client(Chain).descend(depth - 1)

    async def poll(self) -> None:
        self.polls += 1
        await self.released.wait()

    async def release(self) -> None:
        self.released.set()

    async def count(self) -> int:
        return self.polls

    async def careful(self) -> AsyncIterator[str]:
        yield "first"
        await qmesh.draining().wait()
        yield "last"

    async def careless(self) -> AsyncIterator[str]:
        while True:
            yield "tick"
            await asyncio.sleep(0.2)


@pytest.mark.usefixtures("node")
async def test_parents_and_long_polls_leave_room_for_other_calls() -> None:
    chain = qmesh.client(Chain)
    async with qmesh.serve(Chain()):
        assert await asyncio.gather(*(chain.descend(1) for _ in range(MANY))) == [1] * MANY
        polls = asyncio.gather(*(chain.poll() for _ in range(MANY)))
        await eventually(chain.count, MANY // 2)
        await chain.release()
        await polls


@pytest.mark.usefixtures("node")
async def test_a_chosen_limit_is_kept_and_its_deadlock_fails_the_nested_call() -> None:
    @qmesh.service("test.Single", concurrency=1)
    class Single:
        async def parent(self) -> str | None:
            try:
                return await qmesh.client(Single).child()
            except qmesh.Failure as failure:
                assert "in a cycle" in str(failure)
                return failure.reason

        async def try_child(self) -> bool:
            try:
                await asyncio.wait_for(qmesh.client(Single).child(), 0.5)
            except TimeoutError:
                return False
            return True

        async def child(self) -> str:
            return "ran"

    async with qmesh.serve(Single()):
        single = qmesh.client(Single)
        assert list(await asyncio.gather(single.parent(), single.parent())) == ["deadline_exceeded"] * 2
        assert not await single.try_child()


@pytest.mark.usefixtures("node")
async def test_a_hung_turn_ends_before_its_successor_and_has_no_late_effect() -> None:
    steps: list[str] = []
    started = asyncio.Event()
    resume = threading.Event()
    threads: list[asyncio.Task[int]] = []

    def add_late() -> int:
        resume.wait(30)
        return qmesh.wait(qmesh.client(Hanging, key="a").add())

    @qmesh.entity("test.Hanging", exclusive_timeout=1)
    @dataclass
    class Hanging:
        count: int = 0

        async def hang(self) -> None:
            self.count += 100
            threads.append(asyncio.create_task(asyncio.to_thread(add_late)))
            started.set()
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                await asyncio.sleep(0.1)
                steps.append("cleaned up")

        async def add(self) -> int:
            steps.append("added")
            self.count += 1
            return self.count

    entity = qmesh.client(Hanging, key="a")
    async with qmesh.serve(Hanging):
        hung = asyncio.ensure_future(entity.hang())
        await started.wait()
        assert await entity.add() == 1
        with pytest.raises(qmesh.Failure, match="exclusive timeout"):
            await hung
        resume.set()
        with pytest.raises(qmesh.Failure, match="was cancelled"):
            await threads[0]
    assert steps == ["cleaned up", "added"]


@pytest.mark.usefixtures("node")
async def test_the_node_fences_a_turn_that_has_not_seen_its_cancellation() -> None:
    @qmesh.entity("test.Blocking", exclusive_timeout=0.5)
    @dataclass
    class Blocking:
        count: int = 0

        async def block(self) -> None:
            time.sleep(1.5)
            self.count += 100
            with contextlib.suppress(asyncio.CancelledError, qmesh.Failure):
                await qmesh.client(Blocking, key="other").add()

        async def add(self) -> int:
            self.count += 1
            return self.count

    async with qmesh.serve(Blocking):
        with pytest.raises(qmesh.Failure, match="exclusive timeout"):
            await qmesh.client(Blocking, key="own").block()
        assert [await qmesh.client(Blocking, key=key).add() for key in ("own", "other")] == [1, 1]


def test_generators_are_asked_to_end_and_the_others_fail() -> None:
    async def withdraw() -> None:
        async with qmesh.serve():
            async with qmesh.serve(Chain()):
                careful = qmesh.client(Chain).careful()
                careless = qmesh.client(Chain).careless()
                assert [await anext(careful), await anext(careless)] == ["first", "tick"]
            assert [item async for item in careful] == ["last"]
            with pytest.raises(qmesh.StreamError, match="stream_grace"):
                async for _ in careless:
                    pass

    with temporary_node(stream_grace="1s"):
        asyncio.run(withdraw())

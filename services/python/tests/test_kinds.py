"""A service and an entity have the same five safeguards. Each test runs both at once."""

import asyncio
import json
import os
import subprocess
import time
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest
import qmesh
from qmesh.testing import TemporaryNode
from support import eventually

pytestmark = pytest.mark.usefixtures("node")

#: The calls of `work` that one instance or entity completes per second.
CAPACITY = 10
LOAD_SECONDS = 4
#: More than the default concurrency.
PARENTS = 300
#: The keys whose handlers hang, or None for a service.
hanging: list[str | None] = []


class Methods:
    async def work(self) -> None:
        await asyncio.sleep(1 / CAPACITY)

    async def hang(self) -> None:
        hanging.append(qmesh.context().key)
        try:
            await qmesh.draining().wait()
        finally:
            hanging.remove(qmesh.context().key)

    async def ping(self) -> int:
        return 1


@qmesh.service("kinds.Service")
class Service(Methods):
    def __init__(self) -> None:
        #: A queue that the node cannot see.
        self._database = asyncio.Lock()

    async def work(self) -> None:
        async with self._database:
            await super().work()

    async def relay(self, to: str) -> int:
        await asyncio.sleep(0.1)
        return await qmesh.client(Service).ping() + await qmesh.client(Entity, key=to).ping()

    async def feed(self) -> AsyncIterator[str]:
        yield "first"
        await qmesh.draining().wait()
        yield "last"


@qmesh.entity("kinds.Entity")
@dataclass
class Entity(Methods):
    async def transfer(self, to: str) -> int:
        await asyncio.sleep(0.1)
        return await qmesh.client(Service).relay(to)

    @qmesh.reads
    async def feed(self) -> AsyncIterator[str]:
        yield "first"
        await qmesh.draining().wait()
        yield "last"


async def count_hanging() -> int:
    return len(hanging)


async def test_four_times_the_capacity_is_shed() -> None:
    async def outcome_after(seconds: float, subject: Methods) -> str:
        await asyncio.sleep(seconds)
        try:
            await subject.work()
        except qmesh.Failure as failure:
            return failure.outcome
        return "answered"

    async def overload(subject: Methods) -> Counter[str]:
        rate = 4 * CAPACITY
        return Counter(await asyncio.gather(*(outcome_after(number / rate, subject) for number in range(rate * LOAD_SECONDS))))

    async with qmesh.serve(Service(), Entity):
        await qmesh.client(Entity, key="hot").transfer("other")
        subjects = (qmesh.client(Service, timeout=2), qmesh.client(Entity, key="hot", timeout=2))
        for outcomes in await asyncio.gather(*map(overload, subjects)):
            assert outcomes["answered"] >= 0.9 * CAPACITY * LOAD_SECONDS, outcomes
            assert outcomes["unknown"] < outcomes["not_executed"], outcomes


async def test_the_queue_time_is_reported(node: TemporaryNode) -> None:
    @qmesh.service("kinds.Single", concurrency=1)
    class Single(Methods):
        pass

    async def waiting() -> set[str]:
        command = [os.environ["QMESH_BINARY"], "tree", "-o", "json", f"--data-dir={node.data_dir}"]
        rows = json.loads(await asyncio.to_thread(subprocess.check_output, command, text=True))
        return {row["path"].rpartition("/")[2] for row in rows if 300 <= (row["oldest_ms"] or 0) <= (time.monotonic() - began) * 1000}

    subjects = (qmesh.client(Single), qmesh.client(Entity, key="busy"))
    async with qmesh.serve():
        async with qmesh.serve(Single(), Entity):
            hangs = asyncio.gather(*(subject.hang() for subject in subjects))
            await eventually(count_hanging, 2)
            began = time.monotonic()
            queued = asyncio.gather(*(subject.ping() for subject in subjects))
            await eventually(waiting, {"kinds.Single", "kinds.Entity"})
        await asyncio.gather(hangs, queued)


async def test_a_hang_is_cancelled() -> None:
    @qmesh.entity("kinds.Limited", exclusive_timeout=1)
    @dataclass
    class Limited(Methods):
        pass

    async with qmesh.serve(Service(), Limited):
        entity = qmesh.client(Limited, key="hung")
        await asyncio.gather(qmesh.client(Service).ping(), entity.ping())
        failures = await asyncio.gather(qmesh.client(Service, timeout=1).hang(), entity.hang(), return_exceptions=True)
        assert [failure.outcome for failure in failures if isinstance(failure, qmesh.Failure)] == ["unknown"] * 2
        await eventually(count_hanging, 0)
        assert await entity.ping() == 1


async def test_nested_calls_do_not_deadlock() -> None:
    async with qmesh.serve(Service(), Entity):
        transfers = (qmesh.client(Entity, key=f"from{number}").transfer(f"to{number}") for number in range(PARENTS))
        assert await asyncio.gather(*transfers) == [2] * PARENTS


async def test_a_drain_asks_streams_to_end() -> None:
    async with qmesh.serve():
        async with qmesh.serve(Service(), Entity):
            feeds = (qmesh.client(Service).feed(), qmesh.client(Entity, key="read").feed())
            assert [await anext(feed) for feed in feeds] == ["first"] * 2
        assert [item for feed in feeds async for item in feed] == ["last"] * 2

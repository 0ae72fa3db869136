"""Prints the runs per second of a Python workflow with three trivial steps, as dbos_runs.py does for DBOS. The script `bench` runs it."""

import asyncio
import sys
import time
import uuid

import qmesh

CALLERS = 64


async def step(value: int) -> int:
    return value + 1


@qmesh.workflow("bench.ThreeSteps")
async def three_steps(flow: qmesh.Flow, value: int) -> int:
    for name in ["first", "second", "third"]:
        value = await flow.step(name, step, value)
    return value


async def call(start: float, end: float) -> int:
    count = 0
    while time.monotonic() < end:
        run = await three_steps.start(uuid.uuid4().hex, count)
        assert await run.result() == count + 3
        count += start <= time.monotonic() < end
    return count


async def main(warm_up: float, measured: float) -> None:
    async with qmesh.serve(three_steps):
        start = time.monotonic() + warm_up
        counts = await asyncio.gather(*(call(start, start + measured) for _ in range(CALLERS)))
    print(round(sum(counts) / measured))


if __name__ == "__main__":
    asyncio.run(main(*map(float, sys.argv[1:])))

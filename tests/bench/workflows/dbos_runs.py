"""Prints the runs per second of a DBOS workflow with three trivial steps, as src/runs.rs does for qmesh. The script `bench` runs it."""

import argparse
import asyncio
import multiprocessing
import socket
import sys
import time
import uuid
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from threading import Barrier

from dbos import DBOS, DBOSConfig

CALLERS = 64
LAUNCH_TIMEOUT_SECONDS = 120


class Options(argparse.Namespace):
    url: str
    warm_up: float
    measured: float
    style: str
    processes: int
    tuned: bool


@DBOS.step()
def step(value: int) -> int:
    return value + 1


@DBOS.workflow()
def three_steps(value: int) -> int:
    for _ in range(3):
        value = step(value)
    return value


@DBOS.step()
async def step_async(value: int) -> int:
    return value + 1


@DBOS.workflow()
async def three_steps_async(value: int) -> int:
    for _ in range(3):
        value = await step_async(value)
    return value


def call(start: float, end: float, is_direct: bool) -> int:
    count = 0
    while time.monotonic() < end:
        # The handle of a local workflow waits for a future, and does not poll.
        output = three_steps(count) if is_direct else DBOS.start_workflow(three_steps, count).get_result()
        assert output == count + 3
        count += start <= time.monotonic() < end
    return count


async def call_async(start: float, end: float) -> int:
    count = 0
    while time.monotonic() < end:
        handle = await DBOS.start_workflow_async(three_steps_async, count)
        output = await handle.get_result()
        assert output == count + 3
        count += start <= time.monotonic() < end
    return count


async def gather(callers: int, start: float, end: float) -> int:
    return sum(await asyncio.gather(*(call_async(start, end) for _ in range(callers))))


def launch(options: Options, callers: int) -> None:
    # Processes with the same executor id would recover each other's runs.
    config: DBOSConfig = {"name": "bench", "system_database_url": options.url, "executor_id": str(uuid.uuid4()), "enable_otlp": False, "log_level": "ERROR"}
    if options.tuned:
        # By default, callers share 20 connections, and each transaction begins with a ping.
        config["sys_db_pool_size"] = callers
        config["db_engine_kwargs"] = {"pool_pre_ping": False}
    DBOS(config=config)
    DBOS.launch()


def count_runs(options: Options, number: int, launched: Barrier) -> int:
    callers = len(range(number, CALLERS, options.processes))
    launch(options, callers)
    try:
        launched.wait(LAUNCH_TIMEOUT_SECONDS)
        start = time.monotonic() + options.warm_up
        end = start + options.measured
        if options.style == "asyncio":
            return asyncio.run(gather(callers, start, end))
        with ThreadPoolExecutor(callers) as threads:
            return sum(threads.map(lambda _: call(start, end, options.style == "direct"), range(callers)))
    finally:
        DBOS.destroy()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url")
    parser.add_argument("warm_up", type=float)
    parser.add_argument("measured", type=float)
    parser.add_argument("--style", choices=["threads", "asyncio", "direct"], default="threads")
    parser.add_argument("--processes", type=int, default=1)
    parser.add_argument("--tuned", action="store_true")
    options = parser.parse_args(namespace=Options())
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        sys.exit("run this in a network namespace with only loopback, as tests/bench/workflows/bench does")
    # Creates the tables before the processes can race for that.
    launch(options, CALLERS)
    DBOS.destroy()
    context = multiprocessing.get_context("spawn")
    with context.Manager() as manager, ProcessPoolExecutor(options.processes, context) as processes:
        launched = manager.Barrier(options.processes)
        counts = [processes.submit(count_runs, options, number, launched) for number in range(options.processes)]
        print(round(sum(count.result() for count in counts) / options.measured))


if __name__ == "__main__":
    main()

"""Workflows on a real node."""

import asyncio
import logging
import os
import signal
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
import qmesh
from qmesh import Code
from qmesh.testing import TemporaryNode
from runner import relay
from support import PROGRAMS, Site, command, eventually, line_of

QUICKLY = (0.001, 0.001)


@dataclass
class Parcel:
    label: bytes
    price: Decimal
    sent: datetime | None = None


@dataclass
class Shortage:
    left: int


@qmesh.entity("test.Depot")
@dataclass
class Depot:
    taken: int = 0

    @qmesh.raises(Shortage)
    async def take(self, count: int) -> int:
        if self.taken + count > 5:
            raise qmesh.Error(Code.FAILED_PRECONDITION, "too few", data=Shortage(5 - self.taken))
        self.taken += count
        return self.taken


async def reach(run: qmesh.Run[Any], status: str) -> qmesh.RunInfo:
    async def read() -> str:
        return (await run.status()).status

    await eventually(read, status)
    return await run.status()


async def test_values_pass_through_steps_calls_and_children(node: TemporaryNode) -> None:
    def weigh(parcel: Parcel) -> tuple[Parcel, str]:
        return parcel, qmesh.attempt().id

    @qmesh.workflow("test.Stamp")
    async def stamp(flow: qmesh.Flow, parcel: Parcel) -> Parcel:
        return Parcel(parcel.label, parcel.price, await flow.now("sent"))

    @qmesh.workflow("test.Post")
    async def post(flow: qmesh.Flow, parcel: Parcel) -> tuple[Parcel, int]:
        flow.set_attribute("price", parcel.price)
        weighed, id = await flow.step("weigh", weigh, parcel)
        depot = qmesh.client(Depot, key="post")
        assert id and await flow.step("take", lambda: depot.take(1)) == 1
        assert await flow.call("take", depot.take, 2) == 3
        with pytest.raises(qmesh.ServiceError) as raised:
            await flow.call("take", depot.take, 9)
        return await flow.child("stamp", stamp, weighed), raised.value.data.left

    async with qmesh.serve(Depot, stamp, post):
        run = await post.start("p", Parcel(b"\xff", Decimal("1.10")))
        parcel, left = await run.result(timeout=20)
        assert (parcel.label, str(parcel.price), left) == (b"\xff", "1.10", 2)
        assert parcel == await stamp.run("p/stamp").result()
        assert await qmesh.find(post, "attribute", "price=1.10").page(10) == ["p"]
        with pytest.raises(qmesh.ServiceError):
            await post.start("p", Parcel(b"", Decimal(0)))
        with pytest.raises(qmesh.ServiceError) as raised:
            await post.run("absent").result()
        assert raised.value.code == Code.NOT_FOUND


async def test_a_step_is_retried_from_its_checkpoint_until_a_declared_error(node: TemporaryNode) -> None:
    attempts: list[tuple[int, int | None]] = []

    def render() -> None:
        attempt = qmesh.attempt()
        attempts.append((attempt.number, attempt.checkpoint(int)))
        attempt.heartbeat(10 * attempt.number)
        raise OSError("busy") if attempt.number < 3 else qmesh.Error(Code.ABORTED, "never")

    async def fail() -> None:
        raise OSError("busy")

    @qmesh.workflow("test.Render")
    async def function(flow: qmesh.Flow) -> list[tuple[str, bool]]:
        errors = []
        for step in (render, fail):
            with pytest.raises(qmesh.OperationError) as raised:
                await flow.with_policy(attempts=4, backoff=QUICKLY).step("render", step)
            errors.append((raised.value.message, raised.value.is_permanent))
        with pytest.raises(TimeoutError):
            await flow.with_policy(attempts=1, timeout=0.01).step("hang", asyncio.sleep, 60)
        return errors

    async with qmesh.serve(function):
        declared, other = await (await function.start("r", None)).result(timeout=20)
    assert attempts == [(1, None), (2, 10), (3, 20)]
    assert ("never" in declared[0], declared[1]) == (True, True)
    assert ("OSError: busy" in other[0], other[1]) == (True, False)


async def test_a_failed_run_is_compensated_and_can_be_resumed(node: TemporaryNode) -> None:
    effects: list[str] = []

    async def note(effect: str) -> None:
        effects.append(effect)

    async def ship() -> None:
        if effects.count("charge") == 1:
            raise qmesh.Error(Code.ABORTED, "no truck")

    @qmesh.workflow("test.Ship")
    async def function(flow: qmesh.Flow) -> None:
        await flow.step("charge", note, "charge")
        flow.undo_step("refund", note, "refund")
        await flow.step("ship", ship)

    async with qmesh.serve(function):
        run = await function.start("s", None)
        with pytest.raises(qmesh.RunError, match="no truck") as raised:
            await run.result(timeout=20)
        assert raised.value.status == "failed"
        await run.resume("charge")
        await run.result(timeout=20)
    assert effects == ["charge", "refund", "charge"]


@pytest.mark.parametrize("kind", ["task", "thread", "run"])
async def test_a_cancelled_step_is_told_and_awaited(node: TemporaryNode, kind: str) -> None:
    effects: list[str] = []

    async def wait() -> None:
        effects.append("started")
        try:
            while True:
                qmesh.attempt().heartbeat()
                await asyncio.sleep(0.01)
        finally:
            effects.append("ended")

    def block() -> None:
        effects.append("started")
        while not qmesh.attempt().is_cancelled:
            time.sleep(0.01)
        time.sleep(0.1)
        effects.append("ended")
        raise InterruptedError

    @qmesh.workflow(f"test.Cancel_{kind}")
    async def function(flow: qmesh.Flow) -> None:
        flow.undo_step("undo", lambda: effects.append("undone"))
        async with asyncio.TaskGroup() as group:
            group.create_task(flow.step("long", block if kind == "thread" else wait))
            await flow.signal("stop")
            raise qmesh.Error(Code.ABORTED, "stopped")

    async def read() -> list[str]:
        return effects

    async with qmesh.serve(function):
        run = await function.start("c", None)
        await eventually(read, ["started"])
        await (run.cancel() if kind == "run" else run.signal("stop"))
        with pytest.raises(qmesh.RunError) as raised:
            await run.result(timeout=20)
    assert raised.value.status == ("cancelled" if kind == "run" else "failed")
    assert effects == ["started", "ended", "undone"]


async def test_a_cancelled_step_that_waits_for_a_thread_never_begins(node: TemporaryNode) -> None:
    effects: list[str] = []
    is_released = threading.Event()

    @qmesh.workflow("test.Queued")
    async def function(flow: qmesh.Flow) -> None:
        queued = asyncio.create_task(flow.step("charge", effects.append, "charged"))
        # Attempts reach the worker in their order, so the first one is now in the executor's queue.
        await asyncio.create_task(flow.step("later", asyncio.sleep, 0))
        queued.cancel()
        await asyncio.wait([queued])

    async with qmesh.serve(function):
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        busy = loop.run_in_executor(None, is_released.wait)
        try:
            await (await function.start("q", None)).result(timeout=10)
        finally:
            is_released.set()
        await asyncio.gather(busy, asyncio.to_thread(effects.append, "idle"))
    assert effects == ["idle"]


async def test_stop_iteration_in_a_thread_fails_the_attempt(node: TemporaryNode) -> None:
    def first_row() -> int:
        return next(iter(range(0)))

    @qmesh.workflow("test.Exhausted")
    async def function(flow: qmesh.Flow) -> int:
        return await flow.with_policy(attempts=1).step("first", first_row)

    async with qmesh.serve(function):
        with pytest.raises(qmesh.RunError, match="StopIteration"):
            await (await function.start("e", None)).result(timeout=10)


async def test_repaired_code_continues_a_blocked_run_without_repeating_logs(
    node: TemporaryNode, caplog: pytest.LogCaptureFixture
) -> None:
    def define(divisor: int) -> qmesh.Workflow[None, int]:
        @qmesh.workflow("test.Divide")
        async def divide(flow: qmesh.Flow) -> int:
            logging.warning("the run begins")
            return await flow.signal("number", int) // divisor

        return divide

    async with qmesh.serve(Depot):
        async with qmesh.serve(broken := define(0)):
            run = await broken.signal_with_start("d", None, "number", 6)
            detail = (await reach(run, "blocked")).detail
            assert "ZeroDivisionError" in detail and "test_workflows.py" in detail
        async with qmesh.serve(define(2)):
            assert await run.result(timeout=20) == 3
    assert caplog.messages.count("the run begins") == 1


async def test_a_result_that_would_change_blocks_the_run(node: TemporaryNode) -> None:
    @qmesh.workflow("test.Unhinted")
    async def function(flow: qmesh.Flow) -> None:
        await flow.step("unhinted", lambda: Shortage(1))

    async with qmesh.serve(function):
        detail = (await reach(await function.start("u", None), "blocked")).detail
    assert "the Shortage would be read as dict; declare its type" in detail


async def test_a_schedule_starts_limited_runs_that_restart(node: TemporaryNode) -> None:
    often = qmesh.Schedule("often", "* * * * * *", 2)

    @qmesh.workflow("test.Often", schedules=[often], operations_max=10, retention=timedelta(days=9))
    async def function(flow: qmesh.Flow, left: int) -> None:
        while left and not flow.is_long():
            await flow.with_policy(limits=[qmesh.Limit("all", concurrency=1)]).step("work", asyncio.sleep, 0)
        if left:
            flow.restart(left - 1)

    completed = qmesh.find(function, "status", "completed")

    async def has_completed() -> bool:
        return bool(await completed.page(1))

    async with qmesh.serve(function):
        await eventually(has_completed, True)
        [id] = await completed.page(1)
        assert id.startswith("often/") and (await function.run(id).status()).restarts == 2


async def test_an_export_replays_only_with_the_same_operations(node: TemporaryNode) -> None:
    def define(name: str) -> qmesh.Workflow[None, None]:
        @qmesh.workflow("test.Exported")
        async def function(flow: qmesh.Flow) -> None:
            await flow.step(name, asyncio.sleep, 0)
            await flow.signal("never")

        return function

    async with qmesh.serve(served := define("old")):
        await reach(await served.start("e", None), "waiting")
        exported = await asyncio.to_thread(command, node.data_dir, "workflow", "export", "test.Exported", "e")
    assert await node.replay_runs(served, exported) == 1
    with pytest.raises(qmesh.ServiceError, match="old"):
        await node.replay_runs(define("new"), exported)


@pytest.mark.parametrize("victim", ["worker", "node"])
def test_a_run_survives_a_kill_and_repeats_only_its_running_step(
    node: TemporaryNode, site: Site, victim: str
) -> None:
    site.environment["QMESH_DATA_DIR"] = str(node.data_dir)
    worker = site.start(PROGRAMS / "runner.py")
    pid = int(line_of(worker))
    run = qmesh.wait(relay.start(victim, None))
    assert [line_of(worker), line_of(worker)] == ["first", "holding"]
    if victim == "worker":
        successor = site.start(PROGRAMS / "runner.py")
        assert int(line_of(successor)) == pid
        worker.kill()
        worker = successor
    else:
        os.kill(pid, signal.SIGKILL)
    assert line_of(worker) == "holding"
    (site.directory / "release").touch()
    assert qmesh.wait(run.result(timeout=30)) == ["first", "second"]
    assert line_of(worker) == "second"


async def test_after_a_restore_overlapping_steps_keep_their_ids(node: TemporaryNode, tmp_path: Path) -> None:
    ids: defaultdict[str, set[str]] = defaultdict(set)

    @qmesh.workflow("test.Payroll")
    async def payroll(flow: qmesh.Flow) -> None:
        async def effect(name: str, what: str) -> None:
            await flow.step(name, lambda: ids[what].add(qmesh.attempt().id))

        async def pay(payee: str) -> None:
            await asyncio.gather(flow.signal(payee), flow.step("look up", len, "the same for all"))
            await effect("pay", payee)

        await asyncio.gather(pay("ada"), pay("bob"))
        await effect("report", "report")

    async with qmesh.serve(payroll):
        run = await payroll.start("p", None)
        await reach(run, "waiting")
        backup = str(tmp_path / "backup")
        await asyncio.to_thread(command, node.data_dir, "backup", backup, "test.Payroll")
        for payees in (["ada", "bob"], ["bob", "ada"]):
            await asyncio.to_thread(command, node.data_dir, "restore", backup, "--replace")
            await run.signal(payees[0])
            await asyncio.sleep(0.2)
            await run.signal(payees[1])
            await run.result(timeout=20)
    assert [len(each) for each in ids.values()] == [1, 1, 1]
    assert len(set.union(*ids.values())) == 3


async def test_a_terminated_run_and_a_failed_call_reach_python_as_errors(node: TemporaryNode) -> None:
    @qmesh.workflow("test.Abandoned")
    async def function(flow: qmesh.Flow) -> None:
        with pytest.raises(qmesh.Failure) as raised:
            await flow.with_policy(attempts=1).call("take", qmesh.client(Depot, key="absent", timeout=0.2).take, 1)
        flow.set_attribute("outcome", raised.value.outcome)
        await flow.sleep("forever", 3600)

    async with qmesh.serve(function):
        run = await function.start("a", None)
        await eventually(lambda: qmesh.find(function, "attribute", "outcome=not_sent").page(1), ["a"])
        await run.client.terminate()
        with pytest.raises(qmesh.RunError) as ended:
            await run.result(timeout=20)
        assert ended.value.status == "terminated"

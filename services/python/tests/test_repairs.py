"""How the node's engine blocks, cancels and resumes the runs of a worker, whose operations overlap."""

import asyncio
import contextlib
import re
from dataclasses import dataclass, field
from typing import Any

import pytest
import qmesh
from qmesh import Code
from qmesh.testing import TemporaryNode
from support import PROGRAMS, TESTS, Site, eventually, line_of

DAY = 86_400


@qmesh.entity("test.Book")
@dataclass
class Book:
    entries: list[str] = field(default_factory=list)

    async def add(self, line: str) -> int:
        self.entries.append(line)
        return len(self.entries)

    @qmesh.reads
    async def lines(self) -> list[str]:
        return self.entries


class Fragile:
    """A step that fails permanently until it is repaired."""

    is_repaired = False

    async def run(self) -> str:
        if not self.is_repaired:
            raise qmesh.Error(Code.FAILED_PRECONDITION, "down")
        return "done"


async def reach(run: qmesh.Run[Any], status: str) -> str:
    async def read() -> str:
        return (await run.status()).status

    await eventually(read, status)
    return (await run.status()).detail


async def test_a_loop_may_cancel_its_own_operations_any_number_of_times(node: TemporaryNode) -> None:
    @qmesh.workflow("test.Poll")
    async def poll(flow: qmesh.Flow) -> int:
        for _ in range(20):
            waiting = asyncio.create_task(flow.signal("never"))
            await flow.sleep("pause", 0)
            waiting.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await waiting
        return 20

    async with qmesh.serve(poll):
        await reach(await poll.start("p", None), "completed")


async def test_a_loop_that_ignores_the_cancellation_of_its_run_ends(node: TemporaryNode) -> None:
    @qmesh.workflow("test.Deaf")
    async def deaf(flow: qmesh.Flow) -> None:
        while True:
            await flow.now("round")
            with contextlib.suppress(qmesh.OperationError, asyncio.CancelledError):
                await flow.sleep("pause", DAY)

    async with qmesh.serve(deaf):
        run = await deaf.start("d", None)
        await reach(run, "waiting")
        await run.cancel()
        await reach(run, "cancelled")


async def test_a_run_that_cannot_read_a_result_is_cancelled_once_an_operator_accepts_the_effect(node: TemporaryNode) -> None:
    @qmesh.workflow("test.Text")
    async def text(flow: qmesh.Flow) -> str:
        return "seven"

    @qmesh.workflow("test.Misreads")
    async def misreads(flow: qmesh.Flow) -> int:
        book = qmesh.client(Book, key=flow.id)
        await flow.call("reserve", book.add, "reserve")
        flow.undo("release", book.add, "release")
        number, _ = await asyncio.gather(flow.child("text", qmesh.Workflow("test.Text", type(None), int), None), flow.sleep("pause", DAY))
        return number

    async with qmesh.serve(Book, text, misreads):
        run = await misreads.start("m", None)
        assert "does not fit its type" in await reach(run, "blocked")
        await run.cancel()

        async def asks() -> bool:
            return "child `text` has taken effect" in (await run.status()).detail

        await eventually(asks, True)
        await qmesh.client("test.Misreads", key="m").retry()
        await reach(run, "cancelled")
        assert await qmesh.client(Book, key="m").lines() == ["reserve", "release"]


async def test_a_resumed_run_keeps_the_effects_of_its_other_tasks_and_children(node: TemporaryNode) -> None:
    fragile = Fragile()

    @qmesh.workflow("test.Part")
    async def part(flow: qmesh.Flow) -> bool:
        await flow.call("book", qmesh.client(Book, key="w").add, "child")
        return await flow.signal("go", bool)

    @qmesh.workflow("test.Whole")
    async def whole(flow: qmesh.Flow) -> tuple[str, int, bool]:
        async def fails() -> str:
            await flow.signal("fail")
            return await flow.step("fragile", fragile.run)

        return await asyncio.gather(fails(), flow.call("book", qmesh.client(Book, key="w").add, "parent"), flow.child("part", part, None))

    async with qmesh.serve(Book, part, whole):
        run, book = await whole.start("w", None), qmesh.client(Book, key="w")

        async def count() -> int:
            return len(await book.lines())

        await eventually(count, 2)
        await run.signal("fail")
        await reach(run, "failed")
        await reach(part.run("w/part"), "cancelled")
        fragile.is_repaired = True
        await run.resume()
        await reach(part.run("w/part"), "waiting")
        await part.run("w/part").signal("go", True)
        assert (await run.result())[::2] == ("done", True)
        assert await count() == 2


@pytest.mark.parametrize("kind", ["step", "call"])
async def test_only_an_operator_repeats_what_has_run_after_a_failure(node: TemporaryNode, kind: str) -> None:
    fragile, book = Fragile(), qmesh.client(Book, key=kind)

    async def notify() -> None:
        await book.add("notified")

    @qmesh.workflow(f"test.Notifies.{kind}")
    async def notifies(flow: qmesh.Flow) -> str:
        try:
            return await flow.step("fragile", fragile.run)
        finally:
            await (flow.step("notify", notify) if kind == "step" else flow.call("notify", book.add, "notified"))

    async with qmesh.serve(Book, notifies):
        run = await notifies.start("n", None)
        await reach(run, "failed")
        fragile.is_repaired = True
        with pytest.raises(qmesh.ServiceError, match="has run after the failure"):
            await run.resume()
        await run.resume("fragile")
        assert await run.result() == "done"
        assert await book.lines() == ["notified"] * 2


def test_a_function_that_ends_its_workers_blocks_its_run(node: TemporaryNode, site: Site) -> None:
    site.environment["QMESH_DATA_DIR"] = str(node.data_dir)
    workers = [site.start(PROGRAMS / "fatal.py") for _ in range(5)]
    assert [line_of(worker) for worker in workers] == ["serving"] * 5
    run = qmesh.wait(qmesh.Workflow("test.Fatal", type(None), type(None)).start("f", None))
    assert "3 processes have ended" in qmesh.wait(reach(run, "blocked"))


@qmesh.workflow("test.Sample")
async def sample(flow: qmesh.Flow, name: str) -> str:
    """The function that has written journal-2.jsonl. Its second task ends first."""
    ended = []

    async def task(label: str, seconds: float) -> None:
        await flow.sleep(label, seconds)
        ended.append(await flow.step("label", str.upper, label))

    await asyncio.gather(task("slow", 1), task("fast", 0))
    book = qmesh.client(Book, key=name)
    await flow.call("reserve", book.add, " ".join(ended))
    flow.undo("release", book.add, "release")
    return await flow.step("fragile", Fragile().run)


async def test_a_stored_journal_replays(node: TemporaryNode) -> None:
    assert await node.replay_runs(sample, (TESTS / "journal-2.jsonl").read_text()) == 1


async def test_bytes_without_a_type_pass_through_a_step_and_are_refused_where_json_stores_them(node: TemporaryNode) -> None:
    files: dict[str, Any] = {"files": [b"x"]}
    path = r'`value\["files"\]\[0\]`'

    def read() -> dict[str, Any]:
        return files

    @qmesh.workflow("test.Untyped")
    async def untyped(flow: qmesh.Flow, given: dict[str, Any]) -> dict[str, Any]:
        result = await flow.step("read", read)
        assert result == files
        return result

    async with qmesh.serve(untyped):
        with pytest.raises(qmesh.Failure, match=path):
            await untyped.start("input", files)
        run = await untyped.start("output", {})
        assert re.search(path, await reach(run, "blocked"))
        with pytest.raises(qmesh.Failure, match=path):
            await run.signal("more", files)

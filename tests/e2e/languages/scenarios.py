"""The workflow scenarios of test_workflows.py in Python. scenarios.ts and src/scenarios.rs have the same ones."""

import asyncio
import json
import os
import signal
from collections.abc import Awaitable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

import qmesh

T = TypeVar("T")
FOLDER = Path(os.environ["SCENARIOS_FOLDER"])
PREFIX = os.environ["SCENARIOS_PREFIX"]
DAY = 86_400


def reach(run: str, point: str) -> None:
    """Kills this process or its node, if no process has come to this point before, and it is the turn of this point."""
    marker = FOLDER / "points" / f"{run} {point}".replace("/", "_")
    if marker.exists():
        return
    marker.touch()
    if len(os.listdir(marker.parent)) % int(os.environ["KILL_EVERY"]) == 0:
        victim = os.environ.get("KILL_NODE")
        os.kill(json.loads(Path(victim).read_text())["pid"] if victim else os.getpid(), signal.SIGKILL)


async def event(flow: qmesh.Flow, point: str, operation: Awaitable[T]) -> T:
    try:
        result = await operation
    except Exception:
        reach(flow.id, point)
        raise
    reach(flow.id, point)
    return result


async def effect(run: str, what: str) -> str:
    with (FOLDER / "effects").open("a") as effects:
        effects.write(f"{run}\t{what}\t{qmesh.attempt().id}\n")
    reach(run, f"effect {what}")
    if what == "decline" and not (FOLDER / f"{run} repaired".replace("/", "_")).exists():
        raise qmesh.Error(qmesh.Code.FAILED_PRECONDITION, "declined")
    if what == "flaky" and qmesh.attempt().number < 3:
        raise OSError("not yet")
    return what


@qmesh.entity(f"{PREFIX}.Ledger")
@dataclass
class Ledger:
    entries: list[str] = field(default_factory=list)

    async def add(self, line: str) -> int:
        self.entries.append(line)
        reach(qmesh.context().key or "", f"turn {line}")
        return len(self.entries)

    @qmesh.reads
    async def lines(self) -> list[str]:
        return self.entries


async def step(flow: qmesh.Flow, what: str) -> str:
    return await event(flow, what, flow.with_policy(backoff=(0.01, 0.01)).step("effect", effect, flow.id, what))


async def book(flow: qmesh.Flow, line: str, undone_by: str | None = None) -> int:
    ledger = qmesh.client(Ledger, key=flow.id.split("/")[0])
    count = await event(flow, line, flow.call("book", ledger.add, line))
    if undone_by:
        flow.undo("unbook", ledger.add, undone_by)
    return count


async def sequence(flow: qmesh.Flow) -> str:
    first = await step(flow, "a")
    count = await book(flow, "booked")
    began = await event(flow, "began", flow.now("began"))
    await event(flow, "pause", flow.sleep("pause", 0.05))
    ended = await event(flow, "ended", flow.now("ended"))
    assert (ended - began).total_seconds() >= 0.05
    return f"{first} {count} {await step(flow, 'b')}"


async def shared(flow: qmesh.Flow) -> str:
    seats: list[str] = []

    async def take(name: str, seconds: float) -> str:
        await event(flow, name, flow.sleep(name, seconds))
        seats.append(name)
        return await step(flow, f"{name} {len(seats)}")

    taken = await asyncio.gather(take("slow", 0.5), take("fast", 0.01))
    await step(flow, "confirm")
    return ", ".join(taken)


async def race(flow: qmesh.Flow) -> str:
    approval = asyncio.create_task(event(flow, "approval", flow.signal("approval", str)))
    deadline = asyncio.create_task(flow.sleep("deadline", DAY))
    await asyncio.wait([approval, deadline], return_when=asyncio.FIRST_COMPLETED)
    deadline.cancel()
    return await step(flow, await approval)


async def timeout(flow: qmesh.Flow) -> str:
    try:
        return await event(flow, "approval", flow.signal("approval", str, within=0.05))
    except TimeoutError:
        return await step(flow, "late")


async def saga(flow: qmesh.Flow) -> str:
    await book(flow, "reserve", undone_by="release")
    flow.undo_step("refund", effect, flow.id, "refund")
    return await step(flow, "decline")


async def children(flow: qmesh.Flow) -> str:
    outputs = await asyncio.gather(*(event(flow, name, flow.child(name, scenario, "leaf")) for name in ["left", "right"]))
    return " ".join(outputs)


async def leaf(flow: qmesh.Flow) -> str:
    await book(flow, "leaf")
    return await step(flow, "leaf done")


async def cancelled(flow: qmesh.Flow) -> str:
    await book(flow, "reserve", undone_by="release")
    return await event(flow, "approval", flow.signal("approval", str))


async def retries(flow: qmesh.Flow) -> str:
    return await step(flow, "flaky")


async def versions(flow: qmesh.Flow) -> str:
    await step(flow, f"new {flow.version}" if flow.patched("change") else "old")
    flow.restart("leaf")


async def resumed(flow: qmesh.Flow) -> str:
    await book(flow, "parent")
    return await event(flow, "child", flow.child("child", scenario, "fragile"))


async def fragile(flow: qmesh.Flow) -> str:
    await book(flow, "child")
    return await step(flow, "decline")


SCENARIOS = {each.__name__: each for each in [sequence, shared, race, timeout, saga, children, leaf, cancelled, retries, versions, resumed, fragile]}


@qmesh.workflow(f"{PREFIX}.Scenario", version=2)
async def scenario(flow: qmesh.Flow, name: str) -> str:
    reach(flow.id, f"start {name}")
    return await SCENARIOS[name](flow)


if __name__ == "__main__":
    qmesh.run(Ledger, scenario)

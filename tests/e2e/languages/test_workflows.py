"""One table of workflow scenarios in all three languages, with the worker or its node killed at their events.

Each program notes the points that it reaches: each start, each outcome that its function gets, each effect of a step, and
each turn of its ledger. At every QMESH_KILL_EVERY-th new point, it sends SIGKILL. `tests/long scenarios` sets that to 1.
"""

import asyncio
import os
import subprocess
import sys
import threading
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import pytest
import qmesh

from e2e.languages.mesh import ProgramMesh
from e2e.languages.programs import HERE, PATIENCE_SECONDS, STAGE

T = TypeVar("T")
KILL_EVERY = int(os.environ.get("QMESH_KILL_EVERY", "17"))
#: The points of all scenarios.
POINTS = 71


@dataclass(frozen=True)
class Expected:
    #: The output, or else the status and the message.
    end: str
    #: Each call must take effect exactly once.
    ledger: list[str]
    #: How many ids each effect of a step has, by the run's id without its first part.
    effects: dict[str, int]


SCENARIOS = {
    "sequence": Expected("a 1 b", ["booked"], {"a": 1, "b": 1}),
    "shared": Expected("slow 2, fast 1", [], {"fast 1": 1, "slow 2": 1, "confirm": 1}),
    "race": Expected("approved", [], {"approved": 1}),
    "timeout": Expected("late", [], {"late": 1}),
    "saga": Expected("failed: declined", ["reserve", "release"], {"decline": 1, "refund": 1}),
    "children": Expected("leaf done leaf done", ["leaf", "leaf"], {"/left leaf done": 1, "/right leaf done": 1}),
    "cancelled": Expected("cancelled: cancelled", ["reserve", "release"], {}),
    "retries": Expected("flaky", [], {"flaky": 1}),
    "versions": Expected("leaf done", ["leaf"], {"new 2": 1, "leaf done": 1}),
    # A step that has failed permanently gets a new id.
    "resumed": Expected("decline", ["parent", "child"], {"/child decline": 2}),
}


@contextmanager
def restarted(command: list[str | Path], folder: Path, variables: dict[str, str]) -> Iterator[None]:
    """Runs a program, and starts it again whenever it is killed."""
    lock, processes, is_over = threading.Lock(), list[subprocess.Popen[bytes]](), False

    def supervise() -> None:
        while not processes or processes[-1].wait() == -9:
            with lock:
                if is_over:
                    return
                processes.append(subprocess.Popen(command, cwd=folder, env=variables))

    supervisor = threading.Thread(target=supervise)
    supervisor.start()
    try:
        yield
    finally:
        with lock:
            is_over = True
            for process in processes:
                process.terminate()
        supervisor.join(PATIENCE_SECONDS)
        assert not supervisor.is_alive(), f"{command} did not stop"


async def repeated(request: Callable[[], Awaitable[T]]) -> T:
    """Repeats a request until its node lives long enough to answer."""
    while True:
        try:
            return await request()
        except qmesh.Failure:
            await asyncio.sleep(0.05)


async def play(prefix: str, folder: Path, name: str) -> tuple[str, list[str]]:
    """Runs a scenario, and returns its end and its ledger."""
    workflow = qmesh.Workflow(f"{prefix}.Scenario", str, str)
    ledger = qmesh.client(f"{prefix}.Ledger", key=name, timeout=1)
    run = await repeated(lambda: workflow.start(name, name))
    # A request activates a run at once. Without one, it would continue after its lease.
    parts = {"children": ["left", "right"], "resumed": ["child"]}.get(name, [])
    runs = [qmesh.client(workflow.name, key=key, timeout=1) for key in [*(f"{name}/{part}" for part in parts), name]]

    async def until(*statuses: str) -> dict[str, str]:
        while True:
            for each in runs:
                try:
                    info: dict[str, str] = await repeated(each.status)
                except qmesh.ServiceError as error:
                    assert error.code == qmesh.Code.NOT_FOUND and each is not runs[-1]
                    continue
                if info["status"] == "blocked":
                    # Four kills in a row during one step look like that step's fault, and an operator has to clear it.
                    assert KILL_EVERY == 1 and "its process has ended" in info["detail"], info
                    with suppress(qmesh.Failure):
                        await each.retry()
            if info["status"] in statuses:
                return info
            await asyncio.sleep(0.02)

    if name == "race":
        await repeated(lambda: run.signal("approval", "approved", idempotency_key="once"))
    elif name == "cancelled":
        await until("waiting")
        await repeated(runs[-1].cancel)
    elif name == "resumed":
        assert (await until("failed"))["detail"].endswith("declined")
        (folder / "resumed_child repaired").touch()
        await repeated(qmesh.client(workflow.name, key=name, timeout=1, idempotency_key="once").resume)
    info = await until("completed", "failed", "cancelled")
    end = await repeated(run.result) if info["status"] == "completed" else f"{info['status']}: {info['detail']}"
    return end, await repeated(ledger.lines)


def effects_of(folder: Path, name: str) -> dict[str, int]:
    lines = [line.split("\t") for line in (folder / "effects").read_text().splitlines()]
    named = {key: (run, what) for run, what, key in lines}
    assert all(named[key] == (run, what) for run, what, key in lines), "an id names two effects"
    counts: dict[str, int] = defaultdict(int)
    for run, what in named.values():
        if run.split("/")[0] == name:
            counts[f"{run.removeprefix(name)} {what}".strip()] += 1
    return counts


@pytest.mark.parametrize(
    ("language", "victim"), [("rust", "worker"), ("python", "worker"), ("python", "node"), ("node", "worker"), ("node", "node")]
)
def test_each_scenario_ends_as_if_nothing_was_killed(mesh: ProgramMesh, tmp_path: Path, language: str, victim: str) -> None:
    prefix = f"{language}_{victim}"
    node = prefix.replace("_", "-")
    (tmp_path / "points").mkdir()
    variables = mesh.environment | {"QMESH_NAME": node, "SCENARIOS_FOLDER": str(tmp_path), "SCENARIOS_PREFIX": prefix, "KILL_EVERY": str(KILL_EVERY)}
    if victim == "node":
        variables["KILL_NODE"] = str(mesh.data_dir / "nodes" / node / "host.json")
    commands: dict[str, list[str | Path]] = {
        "rust": [mesh.qmesh.with_name("languages")],
        "python": [sys.executable, HERE / "scenarios.py"],
        "node": ["node", STAGE / "scenarios.js"],
    }
    # A second worker keeps the node alive, and takes over.
    copies = 2 if victim == "worker" and language != "rust" else 1
    with ExitStack() as stack:
        for _ in range(copies):
            stack.enter_context(restarted(commands[language], mesh.folder, variables | {"ROLE": "scenarios"}))
        for name, expected in SCENARIOS.items():
            end, ledger = qmesh.wait(asyncio.wait_for(play(prefix, tmp_path, name), 3 * PATIENCE_SECONDS))
            assert Expected(end, ledger, effects_of(tmp_path, name)) == expected, name
    assert len(os.listdir(tmp_path / "points")) == POINTS

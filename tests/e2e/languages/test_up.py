"""`qmesh up` with Python and Node.js programs, whose nodes leave the program's process group."""

import contextlib
import json
import shlex
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from e2e.languages.mesh import ProgramMesh
from e2e.languages.programs import PATIENCE_SECONDS, STAGE, running
from e2e.support import waiting

BACK = """
import { contract, serve } from "@qmesh/node";
import { z } from "zod";

await serve(contract("up.Back", { name: { output: z.string() } }), { name: () => process.env.PS });
"""
FRONT = """
import asyncio, pathlib, qmesh

@qmesh.service("up.Back")
class Back:
    async def name(self) -> str: ...

@qmesh.service("up.Front")
class Front:
    async def ask(self) -> str:
        pathlib.Path("asked").touch()
        await asyncio.sleep(0.5)
        return await qmesh.client(Back).name()

qmesh.run(Front())
"""

wait = partial(waiting.wait, seconds=PATIENCE_SECONDS, interval=0.2)


@pytest.fixture
def mesh() -> Iterator[ProgramMesh]:
    with ProgramMesh() as mesh:
        yield mesh


def has_process(folder: Path) -> bool:
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "cwd").readlink() == folder:
                return True
    return False


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_a_drain_finishes_calls_and_no_process_stays(mesh: ProgramMesh, ending: signal.Signals) -> None:
    (mesh.folder / "node_modules").symlink_to(STAGE / "node_modules")
    (mesh.folder / "back.mjs").write_text(BACK)
    (mesh.folder / "front.py").write_text(FRONT)
    (mesh.folder / "Procfile").write_text(f"back: node back.mjs\nfront: {shlex.quote(sys.executable)} front.py\n")

    def nodes() -> set[str]:
        services = mesh.ask("services")
        return {node for service in services if service["name"].startswith("up.") for node in service["nodes"]}

    with running([mesh.qmesh, "up", "--copies=back=2"], mesh.folder, mesh.environment, "has started") as up:
        up.wait_until_ready()
        wait("the three nodes", lambda: nodes() == {"back", "back.2", "front"})
        if ending == signal.SIGKILL:
            up.process.kill()
            wait("the end of all processes", lambda: not has_process(mesh.folder))
            return
        with ThreadPoolExecutor() as pool:
            answer = pool.submit(mesh.output, mesh.qmesh, "call", "up.Front/ask")
            wait("the call", (mesh.folder / "asked").exists)
            up.process.send_signal(ending)
            assert json.loads(answer.result()) in ("back.1", "back.2")
        assert up.process.wait(PATIENCE_SECONDS) == 0
        assert not has_process(mesh.folder)

"""`qmesh up` with Python and Node.js programs, whose nodes leave the program's process group."""

import contextlib
import json
import shlex
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from mesh import Mesh
from programs import PATIENCE_SECONDS, STAGE, environment, running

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


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


def has_process(folder: Path) -> bool:
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "cwd").readlink() == folder:
                return True
    return False


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_a_drain_finishes_calls_and_no_process_stays(binary: Path, tmp_path: Path, ending: signal.Signals) -> None:
    (tmp_path / "node_modules").symlink_to(STAGE / "node_modules")
    (tmp_path / "back.mjs").write_text(BACK)
    (tmp_path / "front.py").write_text(FRONT)
    (tmp_path / "Procfile").write_text(f"back: node back.mjs\nfront: {shlex.quote(sys.executable)} front.py\n")
    mesh = Mesh(binary, tmp_path, environment(binary))

    def nodes() -> set[str]:
        services = json.loads(mesh.run(binary, "services", "-ojson"))
        return {node for service in services if service["name"].startswith("up.") for node in service["nodes"]}

    with running([binary, "up", "--copies=back=2"], tmp_path, mesh.variables, "has started") as up:
        up.wait_until_ready()
        wait_until(lambda: nodes() == {"back", "back.2", "front"})
        if ending == signal.SIGKILL:
            up.process.kill()
            wait_until(lambda: not has_process(tmp_path))
            return
        with ThreadPoolExecutor() as pool:
            answer = pool.submit(mesh.run, binary, "call", "up.Front/ask")
            wait_until((tmp_path / "asked").exists)
            up.process.send_signal(ending)
            assert json.loads(answer.result()) in ("back.1", "back.2")
        assert up.process.wait(PATIENCE_SECONDS) == 0
        assert not has_process(tmp_path)

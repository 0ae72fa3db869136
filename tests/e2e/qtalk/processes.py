"""Runs the programs that the Python peer talks to, without blocking the peer."""

import asyncio
import contextlib
import functools
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ParamSpec

from e2e.support.mesh import Mesh, Node
from e2e.support.waiting import PATIENCE

Arguments = ParamSpec("Arguments")

PIPE = asyncio.subprocess.PIPE


def synchronous(test: Callable[Arguments, Coroutine[Any, Any, None]]) -> Callable[Arguments, None]:
    """Gives a test its own event loop."""

    @functools.wraps(test)
    def in_a_loop(*arguments: Arguments.args, **named: Arguments.kwargs) -> None:
        asyncio.run(test(*arguments, **named))

    return in_a_loop


@dataclass(frozen=True)
class Finished:
    code: int
    output: bytes
    errors: str

    def success(self) -> bytes:
        assert self.code == 0, f"the program failed with {self.code}: {self.errors}"
        return self.output

    def check_failure(self, words: str, code: int = 1) -> None:
        assert self.code == code and words in self.errors, f"no exit code {code} with {words!r}, but {self.code}: {self.errors}"


@contextlib.asynccontextmanager
async def running(*command: str | Path, folder: str | Path | None = None, errors: int | None = None) -> AsyncIterator[asyncio.subprocess.Process]:
    """A process that is killed at the end of the block."""
    process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=errors, cwd=folder)
    try:
        yield process
    except Exception as failure:
        failure.add_note(f"while this ran: {' '.join(map(str, command)):.300}\n{await kill(process)}")
        raise
    finally:
        await kill(process)


async def kill(process: asyncio.subprocess.Process) -> str:
    """Kills the process, and returns its unread standard error."""
    with contextlib.suppress(ProcessLookupError):
        process.kill()
    _, errors = await process.communicate()
    return (errors or b"").decode(errors="replace")


async def said(process: asyncio.subprocess.Process, words: str) -> str:
    """Waits for a string in the standard error of a process, and returns the rest of that line."""
    assert process.stderr
    before = ""
    async with asyncio.timeout(PATIENCE):
        async for line in process.stderr:
            if words in line.decode():
                return line.decode().partition(words)[2].strip()
            before += line.decode()
    raise AssertionError(f"the program has ended without {words!r}: {before}")


async def run(*command: str | Path, stdin: bytes = b"") -> Finished:
    async with running(*command, errors=PIPE) as process, asyncio.timeout(PATIENCE):
        output, errors = await process.communicate(stdin)
        return Finished(await process.wait(), output, errors.decode(errors="replace"))


def start_dev(mesh: Mesh, *flags: str) -> tuple[Node, list[str]]:
    """Starts `qmesh dev` on loopback. Returns it with the addresses of its qtalk ports, in the order of their flags."""
    began = time.monotonic()
    node = mesh.node("dev", "--listen", "127.0.0.1:0", "--no-mdns", "--no-console", *flags)
    ports = [node.read()["address"] for _ in range(flags.count("--qtalk"))]
    assert time.monotonic() - began < PATIENCE, "the node has started late"
    return node, ports

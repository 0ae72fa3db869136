"""Runs the programs that the Python peer talks to, without blocking the peer."""

import asyncio
import contextlib
import json
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from checks import PATIENCE

PIPE = asyncio.subprocess.PIPE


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


async def run(*command: str | Path, folder: str | Path | None = None, stdin: bytes = b"", patience: int = PATIENCE) -> Finished:
    async with running(*command, folder=folder, errors=PIPE) as process, asyncio.timeout(patience):
        output, errors = await process.communicate(stdin)
        return Finished(await process.wait(), output, errors.decode(errors="replace"))


@dataclass(frozen=True)
class Node:
    process: asyncio.subprocess.Process
    folder: str
    # The flag that makes a command use this node and no other.
    flag: str
    # The addresses of its qtalk ports, in the order of their flags.
    ports: list[str]


@contextlib.asynccontextmanager
async def node(qmesh: str, command: str, *words: str | Path) -> AsyncIterator[Node]:
    """A node on loopback, in a mesh of its own."""
    with tempfile.TemporaryDirectory() as folder:
        async with running(qmesh, command, "--listen", "127.0.0.1:0", "-o", "json", *words, folder=folder, errors=PIPE) as process:
            assert process.stdout
            async with asyncio.timeout(PATIENCE):
                lines = [json.loads(await process.stdout.readline()) for _ in range(1 + words.count("--qtalk"))]
            (addresses,) = (line["addresses"] for line in lines if "addresses" in line)
            ports = [line["address"] for line in lines if line.get("protocol") == "qtalk"]
            yield Node(process, folder, f"--node={addresses[0].removeprefix('quic://')}", ports)

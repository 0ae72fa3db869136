#!/usr/bin/env python3
"""The independent Python peer against qmesh, and qmesh against the peer, in both codecs and both dialects.

    interop.py BUILT

BUILT is the directory with `qmesh` and `examples/qtalk_interop`. It needs the packages of requirements.txt.
"""

import asyncio
import itertools
import os
import socket
import sys
import tempfile

from carriers import LOOPBACK, Carrier, dial, of_child
from checks import CHECKS, PATIENCE, agree, check_all
from manners import GO, JAVASCRIPT, NARROW, OLD_GO, PLAIN
from processes import running
from spelling import CODECS, DIALECTS, Spelling

SPELLINGS = list(itertools.product(CODECS, DIALECTS.values()))
MANNERS = (GO, JAVASCRIPT, OLD_GO, NARROW)


def flags(spelling: Spelling) -> tuple[str, ...]:
    return ("--codec", spelling.codec, "--dialect", spelling.dialect.name)


async def python_calls_over_stdio(example: str) -> None:
    for (codec, dialect), manner in itertools.product(SPELLINGS, MANNERS):
        spelling = Spelling(codec, dialect, manner)
        async with running(example, "stdio", *flags(spelling)) as child:
            await check_all(of_child(child), spelling)
            # The end of the input ends the program.
            agree(await asyncio.wait_for(child.wait(), PATIENCE), 0)


async def python_calls_over_sockets(example: str, scheme: str) -> None:
    for codec, dialect in SPELLINGS:
        with tempfile.TemporaryDirectory() as folder:
            place = f"{folder}/interop.sock" if scheme == "unix" else f"{LOOPBACK}:{free_port()}"
            async with running(example, scheme, place, *flags(Spelling(codec, dialect, PLAIN))) as child:
                for manner in MANNERS:
                    await check_all(await dial_when_ready(f"{scheme}://{place}", child), Spelling(codec, dialect, manner))


def free_port() -> int:
    with socket.create_server((LOOPBACK, 0)) as probe:
        return int(probe.getsockname()[1])


async def dial_when_ready(address: str, child: asyncio.subprocess.Process) -> Carrier:
    async with asyncio.timeout(PATIENCE):
        while child.returncode is None:
            try:
                return await dial(address)
            except (ConnectionRefusedError, FileNotFoundError):
                await asyncio.sleep(0.01)
    raise AssertionError(f"the example has ended with {child.returncode}")


async def main(built: str) -> None:
    example = os.path.abspath(f"{built}/examples/qtalk_interop")
    await python_calls_over_stdio(example)
    for scheme in ("tcp", "ws", "unix"):
        await python_calls_over_sockets(example, scheme)
    print(f"qtalk_interop passes {len(CHECKS)} checks in each of {4 * len(SPELLINGS) * len(MANNERS)} sessions: stdio, TCP, WebSocket and Unix sockets")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))

#!/usr/bin/env python3
"""The independent Python peer against qmesh, and qmesh against the peer, in both codecs and both dialects.

    interop.py BUILT

BUILT is the directory with `qmesh` and `examples/qtalk_interop`. It needs the packages of requirements.txt.
"""

import asyncio
import itertools
import os
import sys
import tempfile

from carriers import LOOPBACK, dial, of_child
from checks import CHECKS, PATIENCE, agree, check_all
from manners import GO, JAVASCRIPT, NARROW, OLD_GO
from processes import PIPE, running, said
from spelling import CODECS, DIALECTS, Spelling

MANNERS = (GO, JAVASCRIPT, OLD_GO, NARROW)


def flags(spelling: Spelling) -> tuple[str, ...]:
    return ("--codec", spelling.codec, "--dialect", spelling.dialect.name)


def spellings(row: int) -> list[Spelling]:
    """Each codec with each dialect, in two manners. Over four rows, each of these meets each manner."""
    return [
        Spelling(codec, dialect, MANNERS[(row + column + step) % len(MANNERS)])
        for column, (codec, dialect) in enumerate(itertools.product(CODECS, DIALECTS.values()))
        for step in (0, 1)
    ]


async def python_calls(example: str, carrier: str, spelling: Spelling) -> None:
    if carrier == "stdio":
        async with running(example, "stdio", *flags(spelling)) as child:
            await check_all(of_child(child), spelling)
            # The end of the input ends the program.
            agree(await asyncio.wait_for(child.wait(), PATIENCE), 0)
        return
    with tempfile.TemporaryDirectory() as folder:
        place = f"{folder}/interop.sock" if carrier == "unix" else f"{LOOPBACK}:0"
        async with running(example, carrier, place, *flags(spelling), errors=PIPE) as child:
            await check_all(await dial(await said(child, "listening on ")), spelling)


async def main(built: str) -> None:
    example = os.path.abspath(f"{built}/examples/qtalk_interop")
    for row, carrier in enumerate(("stdio", "tcp", "ws", "unix")):
        for spelling in spellings(row):
            await python_calls(example, carrier, spelling)
        print(f"{carrier}: qtalk_interop passes {len(CHECKS)} checks in each of {len(spellings(row))} sessions")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))

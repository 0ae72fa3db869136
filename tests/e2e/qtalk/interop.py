#!/usr/bin/env python3
"""Tests the independent Python peer and qmesh against each other, in both codecs and both dialects.

    interop.py BUILT [ROUNDS]

BUILT is the directory with `qmesh` and `examples/qtalk_interop`. Requires the packages of requirements.txt. With 4 ROUNDS, every carrier is
tested with every codec, dialect and manner (the quirks of an existing peer). The default is 1.
"""

import asyncio
import itertools
import json
import os
import random
import sys
import tempfile
from pathlib import Path

from carriers import LOOPBACK, dial, of_child
from checks import CHECKS, PATIENCE, VALUES, agree, check_all, error_of
from functions import WRAPPERS, error, interop
from manners import GO, JAVASCRIPT, NARROW, OLD_GO
from peer import serving, talking
from processes import PIPE, Finished, kill, node, run, running, said
from spelling import CODECS, DIALECTS, Spelling

# The exit code of `qmesh call` when the function has failed.
OWN_ERROR = 4
CALL = ("--timeout", str(PATIENCE), "-o", "json")
QUIRKY = (GO, JAVASCRIPT, OLD_GO, NARROW)


def flags(spelling: Spelling) -> tuple[str, ...]:
    return ("--codec", spelling.codec, "--dialect", spelling.dialect.name)


def spellings(row: int, rounds: int) -> list[Spelling]:
    """Each codec with each dialect. The manners rotate, so four rows or four rounds cover every spelling with every manner."""
    return [
        Spelling(codec, dialect, QUIRKY[(row + column + turn) % len(QUIRKY)])
        for column, (codec, dialect) in enumerate(itertools.product(CODECS, DIALECTS.values()))
        for turn in range(rounds)
    ]


async def python_calls(example: str, carrier: str, spelling: Spelling) -> None:
    if carrier == "stdio":
        async with running(example, "stdio", *flags(spelling)) as child:
            await check_all(of_child(child), spelling)
            # The program exits when its input closes.
            agree(await asyncio.wait_for(child.wait(), PATIENCE), 0)
        return
    with tempfile.TemporaryDirectory() as folder:
        place = f"{folder}/interop.sock" if carrier == "unix" else f"{LOOPBACK}:0"
        async with running(example, carrier, place, *flags(spelling), errors=PIPE) as child:
            await check_all(await dial(await said(child, "listening on ")), spelling)


async def qmesh_calls(qmesh: str, carrier: str, spelling: Spelling) -> None:
    suffix = spelling.dialect.callback_suffix
    async with serving(carrier, spelling, interop(suffix) | WRAPPERS) as address:

        async def call(selector: str, arguments: object, *options: str, stdin: bytes = b"") -> Finished:
            return await run(qmesh, "call", f"{address}/{selector}", json.dumps(arguments), *CALL, *flags(spelling), *options, stdin=stdin)

        (await call("Error", ["out of pears"])).check_failure("out of pears", OWN_ERROR)
        (await call("no.Such", [])).check_failure("not found: /no/Such", OWN_ERROR)
        # The command serves no functions, and must report that when it is called back.
        (await call("Unary", [1])).check_failure(f"not found: /Unary{suffix}", OWN_ERROR)
        agree(values_in(await call("svc/Wrap", VALUES)), [{"got": VALUES}])
        agree(values_in(await call("svc.WrapEach", [0], stdin=b'1 "two"')), [{"got": [0]}, {"got": 1}, {"got": "two"}, "after your end"])
        data = random.Random(1).randbytes(spelling.manner.bulk_bytes)
        agree((await call("svc/Mirror", [0], "--raw", stdin=data)).success(), data + b"after your end")


async def qmesh_imports(qmesh: str, spelling: Spelling) -> None:
    child = (sys.executable, "-B", Path(__file__).resolve().with_name("functions.py"), spelling.codec, spelling.dialect.name, spelling.manner.name)
    methods = [f"--method={method}" for method in ("Error(text)", "svc.Wrap(value)", "svc.WrapEach(value):both")]
    async with node(qmesh, "import", "--as", "py.Peer", *methods, *flags(spelling), "--", *child) as here:

        async def call(method: str, arguments: object, stdin: bytes = b"") -> Finished:
            return await run(qmesh, "call", f"py.Peer/{method}", json.dumps(arguments), *CALL, here.flag, folder=here.folder, stdin=stdin)

        (await call("Error", {"text": "out of pears"})).check_failure("out of pears", OWN_ERROR)
        agree(values_in(await call("Wrap", {"value": VALUES})), [{"got": [VALUES]}])
        agree(values_in(await call("WrapEach", {"value": 0}, b'1 "two"')), [{"got": [0]}, {"got": 1}, {"got": "two"}, "after your end"])
        # On a violation the child exits with a traceback, and the node starts a new one.
        errors = await kill(here.process)
        assert "Traceback" not in errors, errors


async def python_uses_a_port(address: str, spelling: Spelling, name: str) -> None:
    """Calls `echo.Echo`. Then publishes itself under the name, and calls itself through the node."""
    async with talking(await dial(address), spelling, {"Error": error} | WRAPPERS) as peer, asyncio.timeout(PATIENCE):
        for selector in ("echo.Echo.Say", "/echo.Echo/Say"):
            agree(await peer.call(selector, ["ünï"]), "ünï")
        agree(await error_of(peer.call("echo.Echo.Fail", ["no pears"])), "failed, as asked: no pears")
        agree(await error_of(peer.call("echo.Echo.Shout", [])), "not found: /echo/Echo/Shout")
        _, call = await peer.stream("echo.Echo.Repeat", None)
        for text in ("one", "two"):
            await call.send(text)
            agree(await call.receive(), text)
        call.channel.close_write()
        agree([text async for text in call.values()], [])

        agree(await peer.call("qmesh.Publish", [name, ["Error", {"name": "wrap", "selector": "svc.Wrap", "params": ["value"]}]]), None)
        agree(await peer.call(f"{name}.Wrap", [VALUES]), {"got": [VALUES]})
        agree(await error_of(peer.call(f"{name}.Error", ["no pears"])), "no pears")
        await peer.session.drained()


def values_in(finished: Finished) -> list[object]:
    return [json.loads(line) for line in finished.success().splitlines()]


async def main(built: str, rounds: int) -> None:
    qmesh = os.path.abspath(f"{built}/qmesh")
    example = os.path.abspath(f"{built}/examples/qtalk_interop")
    for row, carrier in enumerate(("stdio", "tcp", "ws", "unix")):
        for spelling in spellings(row, rounds):
            await python_calls(example, carrier, spelling)
        print(f"{carrier}: qtalk_interop passes {len(CHECKS)} checks in each of {len(spellings(row, rounds))} sessions")
    for row, carrier in enumerate(("tcp", "ws")):
        for spelling in spellings(row + 1, rounds):
            await qmesh_calls(qmesh, carrier, spelling)
        print(f"{carrier}: qmesh call passes against the Python peer")
    for spelling in spellings(0, rounds):
        await qmesh_imports(qmesh, spelling)
    print("stdio: qmesh import passes against the Python peer")
    ports = list(itertools.product(("tcp", "ws"), CODECS))
    words = [word for carrier, codec in ports for word in ("--qtalk", f"{carrier}://{LOOPBACK}:0?codec={codec}")]
    async with node(qmesh, "dev", "--no-mdns", "--no-console", *words) as here:
        uses = itertools.product(zip(ports, here.ports, strict=True), DIALECTS.values(), QUIRKY)
        for number, (((_, codec), address), dialect, manner) in enumerate(uses):
            await python_uses_a_port(address.partition("?")[0], Spelling(codec, dialect, manner), f"py.Peer{number}")
    print("tcp and ws: the Python peer calls a service at a node's port, and is one")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 1))

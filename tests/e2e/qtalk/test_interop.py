"""Tests the independent Python peer and qmesh against each other, in both codecs and both dialects.

With the cases that have the marker `long`, every carrier is tested with every codec, dialect and manner (the quirks of an existing peer).
"""

import asyncio
import itertools
import json
import random
import tempfile
from collections.abc import Iterator

import pytest

from e2e.qtalk.carriers import LOOPBACK, dial, of_child
from e2e.qtalk.checks import VALUES, check_all, error_of, same
from e2e.qtalk.functions import WRAPPERS, error, interop
from e2e.qtalk.manners import GO, JAVASCRIPT, NARROW, OLD_GO, Manner
from e2e.qtalk.peer import serving, talking
from e2e.qtalk.processes import PIPE, Finished, kill, run, running, said, start_dev, synchronous
from e2e.qtalk.spelling import CODECS, DIALECTS, Spelling
from e2e.support.mesh import Mesh
from e2e.support.paths import BUILT, QMESH
from e2e.support.processes import python
from e2e.support.waiting import PATIENCE

# The exit code of `qmesh call` when the function has failed.
OWN_ERROR = 4
TIMEOUT = ("--timeout", str(PATIENCE))
QUIRKY = (GO, JAVASCRIPT, OLD_GO, NARROW)
PORTS = list(itertools.product(("tcp", "ws"), CODECS))
NUMBERS = itertools.count()


def flags(spelling: Spelling) -> tuple[str, ...]:
    return ("--codec", spelling.codec, "--dialect", spelling.dialect.name)


def cases(*carriers: str, first_row: int = 0) -> Iterator[object]:
    """Each carrier with each codec and dialect. The manners rotate, so four rows or four turns cover every spelling with every manner."""
    for row, carrier in enumerate(carriers, first_row):
        for column, (codec, dialect) in enumerate(itertools.product(CODECS, DIALECTS.values())):
            for turn in range(len(QUIRKY)):
                manner = QUIRKY[(row + column + turn) % len(QUIRKY)]
                name = f"{carrier}-{codec}-{dialect.name}-{manner.name}"
                yield pytest.param(carrier, Spelling(codec, dialect, manner), id=name, marks=[pytest.mark.long] if turn else [])


@pytest.mark.parametrize(("carrier", "spelling"), list(cases("stdio", "tcp", "ws", "unix")))
@synchronous
async def test_python_calls_the_example(carrier: str, spelling: Spelling) -> None:
    example = BUILT / "examples/qtalk_interop"
    if carrier == "stdio":
        async with running(example, "stdio", *flags(spelling)) as child:
            await check_all(of_child(child), spelling)
            # The program exits when its input closes.
            assert same(await asyncio.wait_for(child.wait(), PATIENCE), 0)
        return
    with tempfile.TemporaryDirectory() as folder:
        place = f"{folder}/interop.sock" if carrier == "unix" else f"{LOOPBACK}:0"
        async with running(example, carrier, place, *flags(spelling), errors=PIPE) as child:
            await check_all(await dial(await said(child, "listening on ")), spelling)


@pytest.mark.parametrize(("carrier", "spelling"), list(cases("tcp", "ws", first_row=1)))
@synchronous
async def test_qmesh_calls_python(carrier: str, spelling: Spelling) -> None:
    suffix = spelling.dialect.callback_suffix
    async with serving(carrier, spelling, interop(suffix) | WRAPPERS) as address:

        async def call(selector: str, arguments: object, *options: str, stdin: bytes = b"") -> Finished:
            return await run(QMESH, "call", f"{address}/{selector}", json.dumps(arguments), *TIMEOUT, "-o", "json", *flags(spelling), *options, stdin=stdin)

        (await call("Error", ["out of pears"])).check_failure("out of pears", OWN_ERROR)
        (await call("no.Such", [])).check_failure("not found: /no/Such", OWN_ERROR)
        # The command serves no functions, and must report that when it is called back.
        (await call("Unary", [1])).check_failure(f"not found: /Unary{suffix}", OWN_ERROR)
        assert same(values_in(await call("svc/Wrap", VALUES)), [{"got": VALUES}])
        assert same(values_in(await call("svc.WrapEach", [0], stdin=b'1 "two"')), [{"got": [0]}, {"got": 1}, {"got": "two"}, "after your end"])
        data = random.Random(1).randbytes(spelling.manner.bulk_bytes)
        assert same((await call("svc/Mirror", [0], "--raw", stdin=data)).success(), data + b"after your end")


@pytest.mark.parametrize(("carrier", "spelling"), list(cases("stdio")))
@synchronous
async def test_qmesh_imports_python(mesh: Mesh, carrier: str, spelling: Spelling) -> None:
    child = (*python("e2e.qtalk.functions"), spelling.codec, spelling.dialect.name, spelling.manner.name)
    methods = [f"--method={method}" for method in ("Error(text)", "svc.Wrap(value)", "svc.WrapEach(value):both")]
    command = mesh.command("import", "--listen", f"{LOOPBACK}:0", "--as", "py.Peer", *methods, *flags(spelling), "--", *child)
    async with running(*command, folder=mesh.folder, errors=PIPE) as node:
        assert node.stdout
        address = json.loads(await asyncio.wait_for(node.stdout.readline(), PATIENCE))["addresses"][0]

        async def call(method: str, arguments: object, stdin: bytes = b"") -> Finished:
            return await run(*mesh.command("call", f"py.Peer/{method}", json.dumps(arguments), *TIMEOUT, "--node", address), stdin=stdin)

        (await call("Error", {"text": "out of pears"})).check_failure("out of pears", OWN_ERROR)
        assert same(values_in(await call("Wrap", {"value": VALUES})), [{"got": [VALUES]}])
        assert same(values_in(await call("WrapEach", {"value": 0}, b'1 "two"')), [{"got": [0]}, {"got": 1}, {"got": "two"}, "after your end"])
        # On a violation the child exits with a traceback, and the node starts a new one.
        errors = await kill(node)
        assert "Traceback" not in errors, errors


@pytest.fixture(scope="module")
def addresses() -> Iterator[dict[tuple[str, str], str]]:
    """The qtalk ports of one node, by carrier and codec."""
    words = [word for carrier, codec in PORTS for word in ("--qtalk", f"{carrier}://{LOOPBACK}:0?codec={codec}")]
    with Mesh() as mesh:
        _, ports = start_dev(mesh, *words)
        yield dict(zip(PORTS, ports, strict=True))


@pytest.mark.parametrize("manner", QUIRKY, ids=lambda manner: manner.name)
@pytest.mark.parametrize("dialect", DIALECTS)
@pytest.mark.parametrize(("carrier", "codec"), PORTS)
@synchronous
async def test_python_uses_a_port(addresses: dict[tuple[str, str], str], carrier: str, codec: str, dialect: str, manner: Manner) -> None:
    """Calls `echo.Echo`. Then publishes itself under a new name, and calls itself through the node."""
    address = addresses[carrier, codec].partition("?")[0]
    spelling = Spelling(codec, DIALECTS[dialect], manner)
    name = f"py.Peer{next(NUMBERS)}"
    async with talking(await dial(address), spelling, {"Error": error} | WRAPPERS) as peer, asyncio.timeout(PATIENCE):
        for selector in ("echo.Echo.Say", "/echo.Echo/Say"):
            assert same(await peer.call(selector, ["ünï"]), "ünï")
        assert same(await error_of(peer.call("echo.Echo.Fail", ["no pears"])), "failed, as asked: no pears")
        assert same(await error_of(peer.call("echo.Echo.Shout", [])), "not found: /echo/Echo/Shout")
        _, call = await peer.stream("echo.Echo.Repeat", None)
        for text in ("one", "two"):
            await call.send(text)
            assert same(await call.receive(), text)
        call.channel.close_write()
        assert same([text async for text in call.values()], [])

        assert same(await peer.call("qmesh.Publish", [name, ["Error", {"name": "wrap", "selector": "svc.Wrap", "params": ["value"]}]]), None)
        assert same(await peer.call(f"{name}.Wrap", [VALUES]), {"got": [VALUES]})
        assert same(await error_of(peer.call(f"{name}.Error", ["no pears"])), "no pears")
        await peer.session.drained()


def values_in(finished: Finished) -> list[object]:
    return [json.loads(line) for line in finished.success().splitlines()]

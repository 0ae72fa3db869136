"""Checks that docs/interop/qtalk.md quotes the programs in examples/qtalk accurately, and that they behave as it describes.

It needs `go`, `node`, `chromium`, and the package `playwright`.
"""

import functools
import http.server
import json
import re
import shutil
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from playwright.async_api import async_playwright, expect

from e2e.qtalk.checks import same
from e2e.qtalk.manners import NARROW
from e2e.qtalk.peer import Call, Function, RemoteError, serving
from e2e.qtalk.processes import PIPE, run, running, said, start_dev, synchronous
from e2e.qtalk.spelling import SELECTOR, Spelling
from e2e.support import processes
from e2e.support.mesh import Mesh, Node
from e2e.support.paths import ROOT
from e2e.support.waiting import PATIENCE, wait

EXAMPLES = ROOT / "examples/qtalk"
PAGE = (ROOT / "docs/interop/qtalk.md").read_text()
SHOWN = {"go/publish/main.go", "python/echo.py"}
LINKED = {"README.md", "go/echo/main.go", "javascript/echo.mjs", "javascript/index.html", "javascript/page.mjs"}
# The browser may only connect to loopback.
BROWSER = ["--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
# Go compiles parts of its standard library the first time.
BUILD_PATIENCE = 120


def test_the_page_shows_the_files() -> None:
    assert set(re.findall(r"\]\(\.\./\.\./examples/qtalk/([^)]+)\)", PAGE)) == SHOWN | LINKED
    shown = dict(re.findall(r"\]\(\.\./\.\./examples/qtalk/([^)]+)\):\n\n```\w+\n(.*?)```", PAGE, re.DOTALL))
    assert set(shown) == SHOWN
    for name, text in shown.items():
        assert text == (EXAMPLES / name).read_text(), f"docs/interop/qtalk.md does not show {name} as it is"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The built Go programs."""
    folder = tmp_path_factory.mktemp("go")
    processes.run("go", "build", "-buildvcs=false", "-o", folder, "./...", cwd=EXAMPLES / "go", timeout=BUILD_PATIENCE)
    return folder


def test_the_go_programs_pass_their_lints() -> None:
    assert processes.run("gofmt", "-l", EXAMPLES / "go", timeout=PATIENCE) == ""
    processes.run("go", "vet", "./...", cwd=EXAMPLES / "go", timeout=BUILD_PATIENCE)


def echo_programs(folder: Path, tcp: str, ws: str) -> list[list[str]]:
    port = tcp.removeprefix("tcp://")
    return [
        [f"{folder}/echo", "-node", port],
        ["node", f"{EXAMPLES}/javascript/echo.mjs", ws],
        [sys.executable, "-B", "-S", f"{EXAMPLES}/python/echo.py", tcp],
    ]


@synchronous
async def test_the_clients_pass_against_the_strict_peer(folder: Path) -> None:
    """The peer has a tiny window, sends a response larger than the clients' windows, and ends its stream with a failure."""

    async def say(call: Call, arguments: Any) -> None:
        # Spaces make the frame large but keep the output small, since Node.js drops unwritten output when it fails.
        body = json.dumps(arguments[0]).encode().rjust(2_500_000)
        await call.send(call.spelling.response_header(None, continues=False))
        await call.channel.write(len(body).to_bytes(4, "big") + body)

    async def fail(_: Call, arguments: Any) -> None:
        raise RemoteError(arguments[0])

    async def repeat(call: Call, _: object) -> None:
        await call.answer(None, continues=True)
        await call.send("+".join([text async for text in call.values()]))
        await call.channel.write(b"\x00\x00\x00\x0b\x1cit was cut")

    functions: dict[str, Function] = {"echo/Echo/Say": say, "echo/Echo/Fail": fail, "echo/Echo/Repeat": repeat}
    spelling = Spelling("json", SELECTOR, NARROW)
    # Node.js sends no origin.
    async with serving("tcp", spelling, functions) as tcp, serving("ws", spelling, functions, needs_origin=False) as ws:
        for command in echo_programs(folder, tcp, ws):
            finished = await run(*command)
            finished.check_failure("it was cut")
            assert same(finished.output.decode().splitlines(), ["hello", "error: no pears", "one+two"])


class Files(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


def serve_the_page() -> str:
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Files, directory=f"{EXAMPLES}/javascript"))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


@dataclass
class Dev:
    """A node with two qtalk ports, and the one origin that may use them."""

    mesh: Mesh
    node: Node
    tcp: str
    ws: str
    origin: str


@pytest.fixture(scope="module")
def dev() -> Iterator[Dev]:
    origin = serve_the_page()
    with Mesh() as mesh:
        node, (tcp, ws) = start_dev(mesh, "--qtalk", "tcp://127.0.0.1:0", "--qtalk", "ws://127.0.0.1:0", "--gateway-origin", origin)
        yield Dev(mesh, node, tcp, ws, origin)


def test_the_programs_call_echo(folder: Path, dev: Dev) -> None:
    (printed,) = re.findall(r"```text\n(.*?)```", PAGE, re.DOTALL)
    for command in echo_programs(folder, dev.tcp, dev.ws):
        assert processes.run(*command, timeout=PATIENCE) == printed


@synchronous
async def test_only_a_page_of_the_allowed_origin_calls_echo(dev: Dev) -> None:
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=BROWSER)
        page = await browser.new_page()
        for origin, answer in ((dev.origin, "^héllo ✓$"), (serve_the_page(), "cannot connect")):
            await page.goto(origin)
            await page.get_by_label("Node").fill(dev.ws)
            await page.get_by_label("Text").fill("héllo ✓")
            await page.get_by_role("button").click()
            await expect(page.locator("output")).to_have_text(re.compile(answer), timeout=PATIENCE * 1000)
        await browser.close()


@synchronous
async def test_the_go_program_is_a_service_while_it_runs(folder: Path, dev: Dev) -> None:
    def qmesh(*words: str) -> str:
        return dev.mesh.run(*words, "--node", dev.node.address, timeout=PATIENCE)

    async with running(folder / "publish", "-node", dev.tcp.removeprefix("tcp://"), errors=PIPE) as program:
        await said(program, "text.Text is published")
        assert "text.Text" in qmesh("services")
        assert json.loads(qmesh("call", "text.Text/Upper", '{"text":"hello"}')) == "HELLO"
    wait("the end of the service", lambda: "text.Text" not in qmesh("services"))

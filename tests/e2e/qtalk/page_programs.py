#!/usr/bin/env python3
"""Checks that docs/interop/qtalk.md quotes the programs in examples/qtalk accurately, and that they behave as it describes.

    page_programs.py BUILT

BUILT is the directory with `qmesh`. It needs `go`, `node`, `chromium`, and the packages `playwright` and those of requirements.txt.
"""

import asyncio
import functools
import http.server
import json
import os
import re
import shutil
import sys
import tempfile
import threading
from pathlib import Path
from typing import Any

from checks import PATIENCE, agree
from manners import NARROW
from peer import Call, Function, RemoteError, serving
from playwright.async_api import async_playwright, expect
from processes import PIPE, Node, node, run, running, said
from spelling import SELECTOR, Spelling

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples/qtalk"
PAGE = (ROOT / "docs/interop/qtalk.md").read_text()
SHOWN = {"go/publish/main.go", "python/echo.py"}
LINKED = {"README.md", "go/echo/main.go", "javascript/echo.mjs", "javascript/index.html", "javascript/page.mjs"}
# The browser may only connect to loopback.
BROWSER = ["--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
# Go compiles parts of its standard library the first time.
BUILD_PATIENCE = 120


def the_page_shows_the_files() -> None:
    agree(set(re.findall(r"\]\(\.\./\.\./examples/qtalk/([^)]+)\)", PAGE)), SHOWN | LINKED)
    shown = dict(re.findall(r"\]\(\.\./\.\./examples/qtalk/([^)]+)\):\n\n```\w+\n(.*?)```", PAGE, re.DOTALL))
    agree(set(shown), SHOWN)
    for name, text in shown.items():
        assert text == (EXAMPLES / name).read_text(), f"docs/interop/qtalk.md does not show {name} as it is"


async def build_go(folder: str) -> None:
    agree((await run("gofmt", "-l", EXAMPLES / "go")).success(), b"")
    for command in (("build", "-buildvcs=false", "-o", folder, "./..."), ("vet", "./...")):
        (await run("go", *command, folder=EXAMPLES / "go", patience=BUILD_PATIENCE)).success()


def echo_programs(folder: str, tcp: str, ws: str) -> list[list[str]]:
    port = tcp.removeprefix("tcp://")
    return [
        [f"{folder}/echo", "-node", port],
        ["node", "--experimental-websocket", f"{EXAMPLES}/javascript/echo.mjs", ws],
        [sys.executable, "-B", "-S", f"{EXAMPLES}/python/echo.py", tcp],
    ]


async def the_clients_pass_against_the_strict_peer(folder: str) -> None:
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
            agree(finished.output.decode().splitlines(), ["hello", "error: no pears", "one+two"])
    print("the three clients keep to windows, and report a stream that fails")


async def the_programs_call_echo(folder: str, tcp: str, ws: str) -> None:
    (printed,) = re.findall(r"```text\n(.*?)```", PAGE, re.DOTALL)
    for command in echo_programs(folder, tcp, ws):
        agree((await run(*command)).success().decode(), printed)
    print("Go, Node.js and Python call echo.Echo")


async def the_page_calls_echo(allowed: str, other: str, ws: str) -> None:
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=BROWSER)
        page = await browser.new_page()
        for origin, answer in ((allowed, "^héllo ✓$"), (other, "cannot connect")):
            await page.goto(origin)
            await page.get_by_label("Node").fill(ws)
            await page.get_by_label("Text").fill("héllo ✓")
            await page.get_by_role("button").click()
            await expect(page.locator("output")).to_have_text(re.compile(answer), timeout=PATIENCE * 1000)
        await browser.close()
    print("a page calls echo.Echo, and a page of an origin that is not allowed does not")


async def the_go_program_is_a_service_while_it_runs(qmesh: str, folder: str, here: Node) -> None:
    async def is_listed() -> bool:
        return b"text.Text" in (await run(qmesh, "services", here.flag, folder=here.folder)).success()

    async with running(f"{folder}/publish", "-node", here.ports[0].removeprefix("tcp://"), errors=PIPE) as program:
        await said(program, "text.Text is published")
        agree(await is_listed(), True)
        agree(json.loads((await run(qmesh, "call", "text.Text/Upper", '{"text":"hello"}', here.flag, folder=here.folder)).success()), "HELLO")
    async with asyncio.timeout(PATIENCE):
        while await is_listed():
            await asyncio.sleep(0.05)
    print("the Go program is the service text.Text, until it is killed")


class Files(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


def serve_the_page() -> str:
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Files, directory=f"{EXAMPLES}/javascript"))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


async def main(built: str) -> None:
    qmesh = os.path.abspath(f"{built}/qmesh")
    the_page_shows_the_files()
    allowed, other = serve_the_page(), serve_the_page()
    with tempfile.TemporaryDirectory() as folder:
        await build_go(folder)
        await the_clients_pass_against_the_strict_peer(folder)
        ports = ("--qtalk", "tcp://127.0.0.1:0", "--qtalk", "ws://127.0.0.1:0", "--gateway-origin", allowed)
        async with node(qmesh, "dev", "--no-mdns", "--no-console", *ports) as here:
            tcp, ws = here.ports
            await the_programs_call_echo(folder, tcp, ws)
            await the_page_calls_echo(allowed, other, ws)
            await the_go_program_is_a_service_while_it_runs(qmesh, folder, here)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))

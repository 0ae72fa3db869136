"""Checks that httpbin, Express, nginx and an h2c server answer the same directly and through the mesh, to curl and to Chromium.

With `--full`, the large bodies have 200 MiB instead of 6.
"""

import hashlib
import json
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Error

from e2e.console.browser import chromium
from e2e.http.web import MIB, Way, Web

VERSIONS = ("1.0", "1.1", "h2c")
SINCE_1_1 = VERSIONS[1:]
OF_ONE_HOP = {"connection", "keep-alive", "transfer-encoding"}
ADDED_TO_REQUESTS = re.compile(r"qmesh-(caller|on-behalf-of|timeout-ms)|traceparent|tracestate|x-forwarded-\w+")


@dataclass
class Case:
    """A request, and the statuses that it gets directly."""

    statuses: str
    path: str
    options: str = ""
    versions: tuple[str, ...] = VERSIONS


NODE = [
    Case("200", "/repeated"),
    Case("200", "/echo/a%2Fb//../c?x=%20&x=+", "--path-as-is -H X-Tag:z -H X-Tag:a -b a=1;b=2"),
    Case("200", "/echo", "-X PROPFIND -d small"),
    Case("200", "/echo", "-T files/large -H Expect:"),
    Case("200", "/trailers?bytes=5", versions=SINCE_1_1),
    Case("200", "/trailers?bytes=300000", versions=SINCE_1_1),
]
FILES = [
    Case("200", "/large"),
    Case("200", "/large", "--head"),
    Case("206", "/large", "--range 1000-200000"),
    Case("416", "/index.html", "--range 900000-"),
    Case("304", "/large", "-H If-None-Match:*"),
    Case("404", "/missing"),
]
CASES = {
    "httpbin": [
        Case("200", "/get?a=1&a=2", "-H X-Tag:z -H X-Tag:a"),
        Case("200", "/html", "--head"),
        Case("200", "/post", "-d a=1&a=2"),
        Case("200", "/post", "-X POST"),
        Case("200", "/put", "-T files/index.html -H Expect:"),
        Case("200", "/delete", "-X DELETE"),
        Case("200", "/response-headers?X-Tag=z&X-Tag=a"),
        Case("302", "/cookies/set?b=2&a=1"),
        Case("200", "/cookies", "-b a=1;b=2"),
        Case("302", "/absolute-redirect/1"),
        Case("206", "/range/1000", "--range 10-19"),
        Case("200", "/gzip", "--compressed"),
        Case("200", "/stream-bytes/100000?seed=1"),
        *(Case(status, f"/status/{status}") for status in ("204", "401", "418", "500", "503")),
    ],
    "express": [
        *NODE,
        *FILES,
        Case("200", "/echo", "-X GET -d body"),
        Case("200", "/echo", f"-H X-Large:{'x' * 30_000}"),
        Case("200", "/echo", "-T files/large -H Transfer-Encoding:chunked -H Expect:", ("1.1",)),
        Case("100 200", "/echo", "-T files/large --expect100-timeout 60", ("1.1",)),
        Case("413", "/refuse", "-T files/large --expect100-timeout 60", ("1.1",)),
        Case("103 200", "/hints", versions=("1.1",)),
    ],
    "nginx": [*FILES, Case("200", "/", "--compressed", SINCE_1_1), Case("405", "/index.html", "-d a=1")],
    "h2c": NODE,
}

# For each server: a page, a script, and its result.
PAGES: dict[str, tuple[str, str, object]] = {
    "httpbin": (
        "/html",
        """const { cookies } = await (await fetch("/cookies/set?a=1&b=2")).json();
        const body = new FormData();
        body.append("file", new Blob(["x".repeat(200000)]));
        const { files } = await (await fetch("/post", { method: "POST", body })).json();
        return [cookies, files.file.length];""",
        [{"a": "1", "b": "2"}, 200_000],
    ),
    "nginx": (
        "/",
        """const part = await fetch("/large", { headers: { range: "bytes=10-100009" } });
        return [part.status, (await part.blob()).size];""",
        [206, 100_000],
    ),
    "express": (
        "/",
        """const next = (source, name) => new Promise((resolve, reject) => {
          source.addEventListener(name, resolve);
          source.onerror = () => reject(new Error(`no ${name} from ${source.url}`));
        });
        const seen = [(await fetch("/repeated")).headers.get("x-tag"), document.cookie, await (await fetch("/hints")).text()];
        seen.push((await (await fetch("/echo", { method: "POST", body: "x" })).json()).headers.cookie);
        const events = new EventSource("/events");
        seen.push((await next(events, "message")).data);
        fetch("/events", { method: "POST" });
        seen.push((await next(events, "message")).data);
        events.close();
        const socket = new WebSocket(`ws://${location.host}/`, "chat");
        await next(socket, "open");
        const text = Array.from({ length: 20000 }, Math.random).join();
        socket.send(text);
        seen.push(socket.protocol, (await next(socket, "message")).data === text);
        socket.send("bye");
        const { code, wasClean } = await next(socket, "close");
        return [...seen, code, wasClean];""",
        ["z, a, z", "b=2", "hinted", ["b=2; a=1"], "first", "second", "chat", True, 4001, True],
    ),
}


@pytest.fixture(scope="module")
def ways(mesh: Web, full: bool) -> dict[str, list[Way]]:
    """For each server: the direct way, the forwarded port, the proxy and the gateway."""
    (mesh.files / "large").write_bytes(os.urandom((200 if full else 6) * MIB))
    (mesh.files / "index.html").write_text("<!doctype html><h1>Files</h1>" + "pear " * 20_000)
    servers = {"httpbin": mesh.httpbin(), "express": mesh.express(), "nginx": mesh.nginx(), "h2c": mesh.express("h2c")}
    for service, port in servers.items():
        mesh.member(port, service, scheme="h2c" if service == "h2c" else "http")
    meshed = mesh.ways(*servers)
    return {service: [Way("direct", service, port), *(way for way in meshed if way.service == service)] for service, port in servers.items()}


@pytest.fixture(scope="module")
def site(ways: dict[str, list[Way]]) -> int:
    """The port of a server that stands for another site."""
    return ways["nginx"][0].port


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium("--host-resolver-rules=MAP *.mesh 127.0.0.1, MAP other.test 127.0.0.1") as browser:
        yield browser


def curl(mesh: Web, way: Way, case: Case, version: str) -> dict[str, Any]:
    """Everything in a response that must not depend on the way."""
    dump = Path(mesh.folder, "heads")
    done = subprocess.run(way.curl(case.path, version, "--dump-header", str(dump), *case.options.split()), capture_output=True, cwd=mesh.folder)
    seen: dict[str, Any] = {"error": done.stderr.decode(), "statuses": []}
    part = ""
    for line in dump.read_text().splitlines():
        name, _, value = line.partition(":")
        if line.startswith("HTTP/"):
            part = line.split()[1]
            seen["statuses"].append(part)
        elif not line:
            part = "trailer"
        elif name.lower() not in {*OF_ONE_HOP, "date"}:
            seen.setdefault(f"{part} {name.lower()}", []).append(value.strip())
    if seen.get("200 content-type") == ["application/json"] and b'"headers"' in done.stdout:
        # The server describes the request, so the length depends on the added headers.
        seen.pop("200 content-length", None)
        request = json.loads(done.stdout)
        headers = {name.lower(): value for name, value in request.pop("headers").items()}
        seen |= request | {f"request {name}": value for name, value in headers.items() if name not in OF_ONE_HOP and not ADDED_TO_REQUESTS.fullmatch(name)}
    elif "--head" not in case.options:
        seen["body"] = hashlib.sha256(done.stdout).hexdigest()
    return seen


@pytest.mark.parametrize("service", CASES)
def test_curl(mesh: Web, ways: dict[str, list[Way]], service: str) -> None:
    direct, *others = ways[service]
    for case in CASES[direct.service]:
        wanted, what = curl(mesh, direct, case, "h2c" if direct.service == "h2c" else "1.1"), f"{case.path} {case.options[:60]}"
        is_sound = not wanted["error"] and wanted["statuses"] == case.statuses.split() and ("trailer x-sum" in wanted) == ("trailers" in case.path)
        assert is_sound, f"{direct}: {what}: {wanted}"
        for way in others:
            for version in case.versions:
                seen = curl(mesh, way, case, version)
                differences = {key: (wanted.get(key), seen.get(key)) for key in wanted | seen if wanted.get(key) != seen.get(key)}
                assert not differences, f"{way}, {version}: {what}: directly and through the mesh: {differences}"


@pytest.mark.parametrize("service", PAGES)
def test_page(browser: Browser, ways: dict[str, list[Way]], service: str) -> None:
    (path, script, wanted), pages = PAGES[service], set()
    for way in ways[service]:
        host = {"proxy": f"{way.service}.mesh", "gateway": f"{way.service}.mesh:{way.port}"}.get(way.name, f"localhost:{way.port}")
        with browser.new_context(proxy={"server": f"127.0.0.1:{way.port}"} if way.name == "proxy" else None) as context:
            page = context.new_page()
            page.goto(f"http://{host}{path}")
            pages.add(page.content())
            try:
                seen = page.evaluate(f"Promise.race([(async () => {{ {script} }})(), new Promise((end) => setTimeout(end, 30000, 'timed out'))])")
            except Error as error:
                seen = error.message
            assert seen == wanted, f"{way}, Chromium: {seen}"
    assert len(pages) == 1, f"{service}: Chromium got different pages"


def test_other_sites(browser: Browser, site: int, ways: dict[str, list[Way]]) -> None:
    """A page of another site reaches the server's own port, and not the forwarded one."""
    direct, forwarded, _, _ = ways["express"]
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(f"http://other.test:{site}/")
        for way in (forwarded, direct):
            page.evaluate("(url) => fetch(url, { method: 'POST', mode: 'no-cors', body: 'x' })", f"http://127.0.0.1:{way.port}/echo?id={way.name}")
        arrived = list(direct.ask("GET", "/state").json()["uploads"])
        assert arrived == [direct.name], f"the requests of another site that arrived: {arrived}"
        rebound = page.goto(f"http://other.test:{forwarded.port}/")
        assert rebound and rebound.status == 403, "the forwarded port serves another site's host name"


def test_embedding(mesh: Web, browser: Browser, site: int, ways: dict[str, list[Way]]) -> None:
    """Chromium sends no `Sec-Fetch-*` to `.mesh`."""
    direct, _, proxy, _ = ways["express"]
    with browser.new_context(proxy={"server": f"127.0.0.1:{proxy.port}", "bypass": "other.test"}) as context:
        page, before = context.new_page(), direct.ask("GET", "/state").json()["requests"]
        tags = "".join(f'<{tag} src="http://express.mesh/work?{tag}"></{tag}>' for tag in ("img", "script", "iframe"))
        (mesh.files / "embeds.html").write_text(tags)
        page.goto(f"http://other.test:{site}/embeds.html")
        arrived = direct.ask("GET", "/state").json()["requests"] - before
        assert not arrived, f"{arrived} images, scripts and frames of another site have passed the proxy"


def test_own_form(browser: Browser, ways: dict[str, list[Way]]) -> None:
    """The page's referrer policy makes its origin `null`."""
    _, forwarded, _, _ = ways["express"]
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(f"http://localhost:{forwarded.port}/form")
        with page.expect_response("**/echo") as posted:
            page.click("button")
        assert posted.value.status == 200, f"an application's own form gets {posted.value.status}"

#!/usr/bin/env python3
"""Tests the console in a real browser, against a real mesh under a load of known rate.

    console.py QMESH [SCREENSHOTS]

QMESH is the binary. Requires `chromium` and the package `playwright`. Screenshots are saved in the directory SCREENSHOTS, if given.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from email.message import Message
from functools import partial
from typing import Any, Literal, TypeVar

from playwright.sync_api import Browser, Route, expect, sync_playwright

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from failures import check
from ports import free_port

Found = TypeVar("Found")

CALLS_PER_SECOND = 20
PAGES = ["mesh", "node/asked", "services", "service/echo.Echo", "actors", "actors/far", "mailboxes", "topics", "state", "replicas",
         "policy", "traces", "events"]
# This percent sign is not a valid URL escape.
TOKEN = "a-token-that-nobody-guesses-100%"
CONTRAST = 4.5
# User input must be shown as plain text.
MARKUP = "<b>pear</b><img/src=x>"
# The browser may only connect to the console.
BROWSER = ["--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
# Finds text with too little contrast, by painting first its backgrounds and then its colour on a canvas.
TOO_FAINT = """(least) => {
  const pen = Object.assign(document.createElement("canvas"), { width: 1, height: 1 }).getContext("2d", { willReadFrequently: true });
  const paint = (colour, alpha = 1) => {
    pen.globalAlpha = alpha;
    pen.fillStyle = colour;
    pen.fillRect(0, 0, 1, 1);
    const linear = [...pen.getImageData(0, 0, 1, 1).data].slice(0, 3).map((part) => part / 255)
      .map((part) => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4));
    return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2];
  };
  const faint = [];
  const judge = (element, colour, words) => {
    const above = [];
    for (let at = element; at; at = at.parentElement) above.unshift(at);
    let behind = paint("white");
    for (const at of above) if (!(at instanceof SVGElement)) behind = paint(getComputedStyle(at).backgroundColor);
    const svg = element.closest("svg");
    if (svg) {
      const { x, y, width, height } = element.getBoundingClientRect();
      for (const shape of svg.querySelectorAll("rect, circle")) {
        const box = shape.getBoundingClientRect();
        const isBehind = shape.compareDocumentPosition(element) & Node.DOCUMENT_POSITION_FOLLOWING;
        const [across, down] = [x + width / 2, y + height / 2];
        if (isBehind && box.left < across && across < box.right && box.top < down && down < box.bottom) behind = paint(getComputedStyle(shape).fill);
      }
    }
    const before = paint(colour, above.reduce((alpha, at) => alpha * getComputedStyle(at).opacity, 1));
    const contrast = (Math.max(before, behind) + 0.05) / (Math.min(before, behind) + 0.05);
    if (contrast < least) faint.push(`${words}: ${contrast.toFixed(2)}`);
  };
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let text = walker.nextNode(); text; text = walker.nextNode()) {
    const element = text.parentElement;
    const words = text.data.trim();
    if (!words || element.closest(".hidden, .skip, script, noscript, :disabled") || !element.checkVisibility()) continue;
    const style = getComputedStyle(element);
    judge(element, element instanceof SVGElement ? style.fill : style.color, words);
  }
  for (const input of document.querySelectorAll("[placeholder]")) judge(input, getComputedStyle(input, "::placeholder").color, input.placeholder);
  return faint;
}"""
# Finds elements that overflow without indicating it, or that cannot be scrolled by keyboard.
CUT = """() => [...document.querySelectorAll("main *")].filter((box) => {
  const scrolls = ["auto", "scroll"].includes(getComputedStyle(box).overflowX) && box.scrollWidth > box.clientWidth + 1;
  return scrolls && !(box.tabIndex === 0 && getComputedStyle(box.parentElement, "::after").visibility === "visible");
}).map((box) => box.textContent.slice(0, 60))"""
# Draws a graph of nodes with long names, one of which calls the others. Returns its labels, and whatever crosses them.
CROWDED = """async ([count, width]) => {
  const { Graph } = await import("/graph.js");
  const graph = new Graph();
  graph.element.style.width = `${width}px`;
  document.querySelector("main").replaceChildren(graph.element);
  const names = Array.from({ length: count }, (_, at) => `shop-worker-eu-west-production-${at}`);
  const load = { rate: 17, rate_text: "17", errors: 0.02, errors_text: "2.0%", p50_text: "384µs", p99_text: "909µs" };
  const nodes = names.map((name) => ({ name, state: "ready", services: ["echo.Echo", "clock.Clock"], rate_text: "4.0" }));
  const calls = names.slice(1).map((to) => ({ from: names[0], to, load }));
  const sessions = names.flatMap((node, at) => names.slice(at + 1).map((peer) => ({ node, peer, path: "quic", round_trip_text: "403µs" })));
  graph.show(nodes, [...calls, { from: names[1], to: names[0], load }], sessions);
  const texts = [...graph.svg.querySelectorAll("text")].filter((text) => text.textContent);
  const boxes = texts.map((text) => text.getBoundingClientRect());
  const wrong = [];
  boxes.forEach((box, at) => boxes.slice(at + 1).forEach((other, next) => {
    if (box.left < other.right && other.left < box.right && box.top + 2 < other.bottom && other.top + 2 < box.bottom) {
      wrong.push(`${texts[at].textContent} and ${texts[at + 1 + next].textContent}`);
    }
  }));
  for (const line of graph.svg.querySelectorAll(".call, .session")) {
    const toScreen = line.getScreenCTM();
    for (let at = 0; at <= line.getTotalLength(); at += 2) {
      const { x, y } = line.getPointAtLength(at).matrixTransform(toScreen);
      const struck = boxes.findIndex((box) => box.left < x && x < box.right && box.top < y && y < box.bottom);
      if (struck >= 0) wrong.push(`${line.getAttribute("class")} through ${texts[struck].textContent}`);
    }
  }
  return { wrong: [...new Set(wrong)], words: texts.map((text) => text.textContent) };
}"""


def wait(what: str, ready: Callable[[], Found], seconds: float = 30) -> Found:
    """Polls until `ready` returns a value, and returns it."""
    end = time.monotonic() + seconds
    while not (found := ready()):
        check(time.monotonic() < end, f"no {what} within {seconds} s")
        time.sleep(0.1)
    return found


# --- the mesh, and its load ---


class Mesh:
    """Nodes of one data directory, by name."""

    def __init__(self, qmesh: str, data: str) -> None:
        self.qmesh, self.data = qmesh, data
        self.nodes: dict[str, subprocess.Popen[str]] = {}

    def serve(self, service: str, name: str, *more: str) -> str | None:
        """Starts a node, and returns the address of its console, if it has one."""
        return self.start(["serve", service], name, *more)

    def start(self, words: list[str], name: str, *more: str) -> str | None:
        """Like `serve`, with any command that runs a node."""
        patient = ["--preset", "lan"]
        command = [self.qmesh, *words, "--name", name, "--data-dir", self.data, "-o", "json", *patient, *more]
        node = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        self.nodes[name] = node
        line = node.stdout.readline() if node.stdout else ""
        check(line, f"{name} did not start")
        console: str | None = json.loads(line).get("console")
        return console

    def run(self, *words: str) -> str:
        """Runs a command that must succeed, and returns its JSON output."""
        ended = subprocess.run([self.qmesh, *words, "--data-dir", self.data, "-o", "json"], capture_output=True, text=True, timeout=60)
        check(ended.returncode == 0, str(ended))
        return ended.stdout

    def kill(self, name: str) -> None:
        node = self.nodes.pop(name)
        node.send_signal(signal.SIGKILL)
        node.wait(30)

    def end(self) -> None:
        for node in self.nodes.values():
            node.terminate()
        for node in self.nodes.values():
            node.wait(30)


def ask(url: str, query: object, headers: Mapping[str, str] | None = None) -> tuple[int, Message, str]:
    """Sends a query as a program would, and returns the response's status, headers and body."""
    body = json.dumps(query).encode()
    request = urllib.request.Request(f"{url}api/ask", body, {"Content-Type": "application/json", **(headers or {})})
    try:
        with urllib.request.urlopen(request, timeout=15) as response:
            return response.status, response.headers, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers, error.read().decode()


def say(text: str = "hi") -> dict[str, Any]:
    return {"call": {"service": "echo.Echo", "method": "say", "arguments": {"text": text}, "timeout_ms": 5000}}


def traces(url: str) -> set[str]:
    """Returns the ids of the traces that the nodes retain."""
    _, _, told = ask(url, {"everywhere": {"query": {"traces": {"max": 100}}}})
    return {info["trace"] for answer in json.loads(told)["everywhere"].values() for info in answer["traces"]}


class Load:
    """Calls through the node `asked` until it is stopped, at a constant rate unless the machine is too busy."""

    def __init__(self, url: str) -> None:
        self.url, self.stopped, self.calls, self.failed = url, threading.Event(), 0, 0
        self.times: list[float] = []
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        began = time.monotonic()
        while not self.stopped.wait(max(0, began + self.calls / CALLS_PER_SECOND - time.monotonic())):
            try:
                _, _, answer = ask(self.url, say())
                self.failed += "value" not in json.loads(answer)
            except OSError:
                self.failed += 1
            self.times.append(time.monotonic())
            self.calls += 1

    def rate(self) -> float:
        """Responses per second over the last five seconds, as the page computes it."""
        return sum(time.monotonic() - 5 < at for at in self.times) / 5

    def stop(self) -> None:
        self.stopped.set()
        self.thread.join(20)


# --- requests that the server rejects ---


def refusals(url: str) -> None:
    status, headers, _ = ask(url, "nodes")
    check(status == 200, f"a question is answered with {status}")
    with urllib.request.urlopen(url, timeout=5) as response:
        for served in (headers, response.headers):
            policy = served["Content-Security-Policy"]
            for directive in ("default-src 'none'", "script-src 'self'", "style-src 'self'", "frame-ancestors 'none'"):
                check(directive in policy, f"no {directive} in {policy}")
            check("unsafe" not in policy, policy)
            check(served["X-Content-Type-Options"] == "nosniff", "types are sniffed")
            check(served["Cache-Control"] == "no-store", "pages are kept")
            check(served["Access-Control-Allow-Origin"] is None, "others may read")
    address = url.removeprefix("http://").rstrip("/")
    for sent, expected in [
        ({"Host": f"evil.example:{address.split(':')[1]}"}, 403),
        ({"Origin": "http://evil.example"}, 403),
        ({"Origin": f"http://{address}", "Sec-Fetch-Site": "cross-site"}, 403),
        ({"Content-Type": "text/plain"}, 415),
        ({"Origin": f"http://{address}", "Sec-Fetch-Site": "same-origin"}, 200),
    ]:
        status, _, _ = ask(url, "nodes", sent)
        check(status == expected, f"{sent} is answered with {status}, not {expected}")
    check(ask(url, {"format_disk": {}})[0] == 400, "an unknown question is not refused")


def refuses_to_start(mesh: Mesh) -> None:
    """The console requires a token on an address that other hosts can reach."""
    command = [mesh.qmesh, "serve", "clock.Clock", "--name", "open", "--data-dir", mesh.data, "--console", f"0.0.0.0:{free_port()}"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=30)
    check(ended.returncode == 2 and "token" in ended.stderr, f"a console for everybody: {ended}")


# --- the user interface ---


class Tab:
    """A page in the browser. An error in the browser's log fails the test, unless the console's node is down."""

    def __init__(self, browser: Browser, url: str, **context: Any) -> None:
        self.context = browser.new_context(viewport={"width": 1280, "height": 860}, **context)
        self.page, self.url, self.away = self.context.new_page(), url, False
        self.complaints: list[str] = []
        self.page.on("console", lambda said: self.heard(said.type, said.text))
        self.page.on("pageerror", lambda error: self.heard("error", str(error)))

    def heard(self, kind: str, text: str) -> None:
        if kind in ("error", "warning") and not self.away:
            self.complaints.append(text)

    def open(self, route: str) -> None:
        self.page.goto(f"{self.url}#/{route}")
        self.page.locator("#status .dot.good").wait_for(timeout=20_000)

    def says(self, text: str, seconds: float = 20) -> None:
        wait(f"“{text}” on {self.page.url}", lambda: text in self.page.inner_text("body"), seconds)

    def is_legible(self, what: str) -> None:
        faint = self.page.evaluate(TOO_FAINT, CONTRAST)
        check(not faint, f"too little contrast: {what}: {faint}")

    def fits_a_phone(self, what: str) -> None:
        self.page.set_viewport_size({"width": 360, "height": 700})
        self.page.wait_for_timeout(100)
        width = self.page.evaluate("document.documentElement.scrollWidth")
        check(width <= 360, f"{what} is {width} wide")
        cut = self.page.evaluate(CUT)
        check(not cut, f"{what} is cut without a sign: {cut}")
        self.page.set_viewport_size({"width": 1280, "height": 860})

    def looks_right(self, name: str) -> None:
        """Checks the page in light and dark mode, wide and narrow. Saves screenshots if they were requested."""
        check(not self.page.locator("main b, main img").count(), f"{name}: a user's text became elements")
        schemes: list[Literal["light", "dark"]] = ["dark", "light"]
        for scheme in schemes:
            self.page.emulate_media(color_scheme=scheme)
            self.is_legible(f"{name} in {scheme}")
            if len(sys.argv) > 2:
                self.page.screenshot(path=os.path.join(sys.argv[2], f"{name}-{scheme}.png"), full_page=True)
        self.fits_a_phone(name)

    def shows_row(self, table: str, cells: Mapping[str, str]) -> dict[str, str]:
        """Waits for a row with these cells, keyed by column name, and returns all of its cells."""
        read = "rows => rows.map((row) => Object.fromEntries([...row.cells].map((cell) => [cell.dataset.label, cell.textContent])))"
        rows = self.page.get_by_role("table", name=table).locator("tbody tr")
        found: list[dict[str, str]] = wait(f"{cells} in {table}", lambda: [row for row in rows.evaluate_all(read) if cells.items() <= row.items()])
        return found[0]

    def figure(self, label: str) -> str:
        return self.page.locator(f".figure:has(.label:text-is('{label}')) .value").inner_text()

    def rate(self, label: str) -> float:
        """Reads a figure as a number. It may be missing while a node is slow to respond."""
        shown = self.figure(label).replace(",", "")
        return float(shown) if shown.replace(".", "").isdigit() else 0.0

    def close(self) -> None:
        check(not self.complaints, f"the browser's log: {self.complaints}")
        self.context.close()


def pages_load(browser: Browser, url: str) -> None:
    """All pages: wide and narrow, in light and dark."""
    trace = min(wait("a trace", lambda: traces(url)))
    for scheme in ("light", "dark"):
        tab = Tab(browser, url, color_scheme=scheme)
        for route in [*PAGES, f"trace/{trace}"]:
            tab.open(route)
            tab.page.locator("main > .page").wait_for()
            tab.page.wait_for_timeout(700)
            check(tab.page.locator("h1").count() == 1, f"{route} has no title")
            tab.is_legible(f"{route} in {scheme}")
            tab.fits_a_phone(route)
        tab.page.evaluate("""for (const tone of ["", "good", "warn", "bad", "info"]) {
            const chip = Object.assign(document.createElement("span"), { className: `chip ${tone}`, textContent: `a chip ${tone}` });
            document.querySelector(".panel").append(chip);
        }""")
        tab.is_legible(f"chips in {scheme}")
        tab.close()


def numbers_are_right(browser: Browser, url: str, load: Load) -> None:
    def agree(label: str) -> bool:
        shown, real = tab.rate(label), load.rate()
        return abs(shown - real) < 0.15 * real

    tab = Tab(browser, url)
    for route, label in [("service/echo.Echo", "calls per second"), ("node/far", "serves, per second"), ("mesh", "calls per second")]:
        tab.open(route)
        # Rates are over five seconds.
        tab.page.wait_for_timeout(7000)
        wait(f"the rate of the load on {route}", partial(agree, label))
    wait("2 nodes", lambda: tab.figure("nodes") == "2")
    failed = wait("a share that failed", lambda: tab.figure("failed").strip("–"))
    check(failed == "0%", f"{failed} failed")
    wait("far in the graph", lambda: tab.page.get_by_role("link", name="far, ready").count() == 1)
    tab.says("asked → far")
    tab.open("services")
    tab.says("echo.Echo")
    row = tab.page.get_by_role("row").filter(has_text="echo.Echo").inner_text()
    check("far" in row, f"who offers it: {row}")
    tab.open("actors/far")
    tab.says("service/echo.Echo")
    tab.close()


def form_calls(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("service/echo.Echo")
    tab.page.locator("#call-method").select_option("say")
    arguments = tab.page.get_by_label("Arguments as JSON")
    check(json.loads(arguments.input_value()) == {"text": ""}, f"an example: {arguments.input_value()}")
    arguments.fill('{"text": "from the form"}')
    tab.page.get_by_role("button", name="Call", exact=True).click()
    tab.says("Answered")
    after = wait("the time of the call", lambda: tab.page.locator(".took").inner_text())
    tab.is_legible("an answer")
    check('"from the form"' in tab.page.locator("pre.answer").inner_text(), "the answer is not shown")
    tab.says("server on far")
    tab.page.get_by_role("link", name="Open the trace").click()
    tab.page.wait_for_url("**/#/trace/*")
    wait("what the form said", lambda: f"after {tab.figure('took')}" == after)
    tab.says("client on asked")
    tab.says("handler on far")
    tab.page.go_back()
    tab.open("service/echo.Echo")
    tab.page.locator("#call-method").select_option("fail")
    arguments.fill('{"reason": "on purpose"}')
    arguments.press("Control+Enter")
    tab.says("The service returned its own error")
    arguments.fill("{")
    tab.page.get_by_role("button", name="Call", exact=True).click()
    tab.says("The arguments are not JSON")
    tab.close()


def form_rounds_nothing(browser: Browser, url: str) -> None:
    """Values are sent as typed and shown as received, without rounding to the 53 bits of a double."""
    sent: list[str] = []

    def answered(route: Route) -> None:
        asked = route.request.post_data or ""
        if not asked.startswith('{"call"'):
            route.fallback()
            return
        sent.append(asked)
        route.fulfill(content_type="application/json", body='{"value":{"id":18446744073709551615}}')

    tab = Tab(browser, url)
    tab.page.route("**/api/ask", answered)
    tab.open("service/echo.Echo")
    tab.page.get_by_label("Arguments as JSON").fill('{"id": 9007199254740993}')
    tab.page.get_by_role("button", name="Call", exact=True).click()
    tab.says("Answered")
    shown = tab.page.locator("pre.answer").inner_text()
    check('"id": 18446744073709551615' in shown, f"the answer became {shown}")
    check('"id": 9007199254740993' in sent[0], f"the arguments became {sent[0]}")
    tab.close()


def odd_addresses_are_pages(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    for route in ("%", "constructor", "node/%zz"):
        tab.open(route)
        tab.page.locator("h1").wait_for(state="attached")
    tab.close()


def tables_stand_still(browser: Browser, url: str) -> None:
    """Tables hold still, since under load calls arrive faster than a user can click."""
    tab = Tab(browser, url)
    tab.open("traces?outcome=any")
    links = tab.page.locator("tbody a")

    def order() -> object:
        return links.evaluate_all("links => links.map((link) => link.href)")

    def moves() -> None:
        seen = order()
        wait("newer calls", lambda: order() != seen)

    def stands(why: str) -> None:
        seen = order()
        tab.page.wait_for_timeout(2500)
        check(order() == seen, f"the table moves {why}")

    links.first.wait_for()
    moves()
    tab.page.locator("tbody tr").nth(1).hover()
    stands("under the pointer")
    tab.page.mouse.move(2, 2)
    moves()
    links.first.focus()
    stands("below the focus")
    links.first.blur()
    moves()
    tab.page.get_by_role("button", name="Hold").click()
    stands("while it is held")
    tab.page.get_by_role("button", name="Go on").click()
    moves()
    tab.close()


def traces_are_found(browser: Browser, url: str) -> None:
    """Failed calls come first; filters are stored in the URL; an id prefix finds a trace without mixing it with others."""
    late = {"call": {"service": "clock.Clock", "method": "wait", "arguments": {"millis": 3000}, "timeout_ms": 50}}
    check("DeadlineExceeded" in ask(url, late)[2], "a call is not late")
    slow = {"call": {"service": "clock.Clock", "method": "wait", "arguments": {"millis": 150}, "timeout_ms": 9000}}
    check("value" in ask(url, slow)[2], "a slow call failed")
    tab = Tab(browser, url)
    tab.open("traces")
    rows, service, outcome = (tab.page.locator(found) for found in ("tbody tr", "#trace-service", "#trace-outcome"))
    wait("the failed and the slow call", lambda: rows.count() >= 2)
    check("deadline exceeded" in rows.first.inner_text(), f"failed calls are not the first: {rows.all_inner_texts()[:3]}")
    check("echo.Echo/say" not in rows.first.inner_text(), "quick calls hide the others")
    outcome.select_option("failed")
    service.select_option("clock.Clock")
    tab.page.wait_for_url("**/#/traces?outcome=failed&service=clock.Clock")
    tab.page.reload()
    wait("what was chosen before the reload", lambda: service.input_value() == "clock.Clock")
    check(outcome.input_value() == "failed", "a reload loses a filter")
    wait("the failed call alone", lambda: rows.count() >= 1 and all("deadline" in row for row in rows.all_inner_texts()))
    tab.page.go_back()
    wait("the choice before", lambda: service.input_value() == "")
    check(outcome.input_value() == "failed", "a step back loses two filters")
    tab.page.go_forward()
    wait("the choice again", lambda: service.input_value() == "clock.Clock")

    ids = [one[0] for one in traces(url)]
    begin = max(ids, key=ids.count)
    tab.open(f"trace/{begin}")
    tab.says(f"traces begin with {begin}")
    check(rows.count() > 1 and not tab.page.locator(".fall-row").count(), "several traces are shown as one")
    rows.first.locator("a").click()
    tab.page.locator(".fall-row").first.wait_for()
    whole = tab.page.url.rpartition("/")[2]
    check(len(whole) == 32 and whole.startswith(begin), f"the chosen one is {whole}")
    tab.open(f"trace/{whole[:20].upper()}")
    tab.page.wait_for_url(f"**/#/trace/{whole}")
    tab.close()


def tells_nothing_before_it_knows(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    tab.page.add_init_script("window.asked = 0; window.fetch = () => { window.asked += 1; return new Promise(() => {}); }")
    for route in ("mesh", "service/echo.Echo", "events"):
        tab.page.goto(f"{url}#/{route}")
        tab.page.reload()
        wait("a question", lambda: tab.page.evaluate("window.asked"))
        said = tab.page.inner_text("main")
        check(not said, f"without an answer, {route} says {said}")
    tab.close()


def numbers_agree(browser: Browser, url: str) -> None:
    """The overall figures lie within the range of the rows that they aggregate."""
    read = """() => [
      [...document.querySelectorAll(".figure")].find((figure) => figure.textContent.includes("p99"))?.querySelector(".value").textContent ?? "–",
      [...document.querySelectorAll("table[aria-label^='Call'] tbody td:last-child")].map((cell) => cell.textContent),
    ]"""
    units = {"µs": 1, "ms": 1000, "s": 1_000_000}

    def micros(shown: str) -> float:
        unit = shown.lstrip("0123456789.")
        return float(shown.removesuffix(unit)) * units[unit]

    tab = Tab(browser, url)
    for route in ("mesh", "service/echo.Echo"):
        tab.open(route)
        wait(f"times on {route}", lambda: "–" not in tab.page.evaluate(read)[0])
        shown, rows = tab.page.evaluate(read)
        rows = [micros(row) for row in rows if row != "–"]
        check(min(rows) <= micros(shown) <= max(rows), f"{route}: p99 of all calls {shown}, of the rows {rows} µs")
    tab.close()


def graph_is_legible(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("services")
    session = {"path": "tcp", "blocked": {"quic": "quic://b:7400: no answer"}}
    path = tab.page.evaluate("async (session) => (await import('/format.js')).pathOf(session)", session)
    check(path == "tcp; not by quic://b:7400: no answer", f"a worse path is shown as {path}")
    for count, width in ((2, 1100), (4, 1100), (6, 700), (9, 1184), (9, 700), (9, 330), (11, 600)):
        seen = tab.page.evaluate(CROWDED, [count, width])
        check(not seen["wrong"], f"{count} nodes on {width} px: {seen['wrong']}")
        names = [words for words in seen["words"] if words.startswith("sh")]
        check(len(set(names)) == count, f"{count} nodes on {width} px: names are alike: {names}")
    tab.close()


def clocks_are_blamed_alone_for_what_they_did(browser: Browser, url: str) -> None:
    """The node reports whether there is clock skew. (A Rust test of `Waterfall` checks that it is right.)"""
    note = """async (clocks_differ) => {
      const { Waterfall } = await import("/waterfall.js");
      const span = { kind: "client", span: "1", node: "asked", name: "a.A/a", duration_us: 400, duration_text: "400µs", status: "ok", attributes: {} };
      const fall = new Waterfall();
      fall.show({ rows: [{ ...span, depth: 0, from_us: 0 }], clocks_differ, left_out: 0 });
      return fall.note.textContent;
    }"""
    tab = Tab(browser, url)
    tab.open("services")
    check(tab.page.evaluate(note, False) == "", "the clocks are blamed for nothing")
    check("clocks" in tab.page.evaluate(note, True), "clocks that differ are not blamed")
    tab.close()


def a_trace_is_as_in_the_terminal(browser: Browser, mesh: Mesh, url: str) -> None:
    """The page and `qmesh trace` show the same numbers."""
    trace = ask(url, say())[1]["X-Qmesh-Trace"]
    tab = Tab(browser, url)
    tab.open(f"trace/{trace}")
    command = [mesh.qmesh, "trace", trace, "--data-dir", mesh.data]

    def agree() -> bool:
        # Spans from other nodes may arrive slightly later.
        shown = subprocess.run(command, capture_output=True, text=True, timeout=30).stdout
        spans, nodes, took = (tab.figure(label) for label in ("spans", "nodes", "took"))
        return f"{spans} spans on {nodes} nodes, {took}\n" in shown

    wait("the same numbers of a trace in the browser and the terminal", agree)
    tab.says("attempt 1 at far")
    tab.close()


def light_and_dark(browser: Browser, url: str) -> None:
    def background(tab: Tab) -> object:
        return tab.page.evaluate("getComputedStyle(document.body).backgroundColor")

    seen = {}
    for scheme in ("light", "dark"):
        tab = Tab(browser, url, color_scheme=scheme)
        tab.open("mesh")
        seen[scheme] = background(tab)
        if scheme == "dark":
            switch = tab.page.locator("#theme")
            switch.click()
            check(background(tab) == seen["light"], "the switch does not make it light")
            tab.page.reload()
            check(background(tab) == seen["light"], "the choice is not kept")
        tab.close()
    check(seen["light"] != seen["dark"], f"one colour for both: {seen}")


def by_keyboard(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("mesh")
    focused = "(document.activeElement.getAttribute('aria-label') ?? document.activeElement.textContent).trim()"
    reached: list[str] = []
    for _ in range(40):
        tab.page.keyboard.press("Tab")
        reached.append(tab.page.evaluate(focused))
    for name in ("Skip to the page", "Services", "Events"):
        check(name in reached, f"{name} is out of reach: {reached}")
    check(any(name.startswith("far, ready") for name in reached), f"no node of the graph is in reach: {reached}")
    tab.page.get_by_role("link", name="far, ready").focus()
    tab.page.keyboard.press("Enter")
    tab.page.wait_for_url("**/#/node/far")
    tab.close()


def a_hidden_tab_asks_nothing(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    asked: list[str] = []
    tab.page.on("request", lambda request: asked.append(request.url))
    tab.page.add_init_script("Object.defineProperty(document, 'hidden', { get: () => window.isAway === true })")
    tab.open("mesh")
    turn = "window.isAway = {}; document.dispatchEvent(new Event('visibilitychange'))"
    tab.page.evaluate(turn.format("true"))
    tab.page.wait_for_timeout(1500)
    asked.clear()
    tab.page.wait_for_timeout(3000)
    check(not asked, f"hidden, it asks {asked}")
    tab.page.evaluate(turn.format("false"))

    def asks() -> bool:
        # Playwright reports requests only while we wait on the page.
        tab.page.wait_for_timeout(200)
        return bool(asked)

    wait("questions of a tab that is seen again", asks)
    tab.close()


def names_deadlocks(browser: Browser, url: str) -> None:
    """Deadlocks that the server detects appear on three pages. (A test of `deadlocks` covers the detection.)"""

    def deadlocked(route: Route) -> None:
        answer = route.fetch()
        rates = answer.json()
        wait = {"handler_id": 1, "exclusive": True, "method": "pay", "for_ms": 4000, "for_text": "4s", "trace": None}
        rates["deadlocks"] = [
            {
                "circle": [
                    ["asked", {**wait, "from": "shop.Cart", "handler": "buy", "service": "bank.Till", "node": "far"}],
                    ["far", {**wait, "from": "bank.Till", "handler": "pay", "service": "shop.Cart", "node": "asked"}],
                ],
                "held_up": 3,
                "for_text": "4s",
            }
        ]
        route.fulfill(response=answer, json=rates)

    tab = Tab(browser, url)
    tab.page.route("**/api/rates", deadlocked)
    for route in ("mesh", "services", "actors"):
        tab.open(route)
        alarm = tab.page.get_by_role("alert").filter(has_text="Deadlock")
        alarm.wait_for()
        said = " ".join(alarm.inner_text().split())
        for part in ("2 handlers wait for each other, 4s by now, 3 other calls behind them", "shop.Cart/buy on asked", "bank.Till/pay on far"):
            check(part in said, f"no {part} in {said}")
    tab.is_legible("an alarm")
    tab.page.unroute("**/api/rates")
    wait("the alarm to go", lambda: tab.page.get_by_role("alert").filter(has_text="Deadlock").count() == 0)
    tab.close()


def names_who_is_missing(browser: Browser, url: str) -> None:
    """An unresponsive node is excluded from all figures. The pages with figures say so, and no other page does."""

    def without(route: Route) -> None:
        answer = route.fetch()
        rates = answer.json()
        lost = {**rates["nodes"][0], "node": "lost", "silent": "it was left out"}
        route.fulfill(response=answer, json={**rates, "nodes": [*rates["nodes"], lost]})

    tab = Tab(browser, url)
    tab.page.route("**/api/rates", without)
    tab.open("mesh")
    tab.says("1 node is not in these numbers.")
    tab.says("lost: it was left out")
    tab.is_legible("a notice")
    tab.open("events")
    wait("the notice to go", lambda: tab.page.locator(".notice").count() == 0)
    tab.close()


def findings_are_text(browser: Browser, url: str) -> None:
    """Active findings appear at the top of every page, and may quote user input."""
    finding = {"severity": "error", "kind": "failing_calls", "about": "a.B", "what": "calls failed: <b>why</b>", "advice": "look"}
    invented = [finding, {**finding, "severity": "warning"}]
    tab = Tab(browser, url)
    tab.page.route("**/api/findings", lambda route: route.fulfill(json=invented) if invented else route.continue_())
    for page in ("mesh", "events"):
        tab.open(page)
        tab.says("2 findings")
        tab.says("calls failed: <b>why</b>")
    tab.is_legible("findings")
    invented.clear()
    # On a failure, `expect` prints the findings.
    expect(tab.page.locator("#findings")).to_have_text("0 findings", timeout=60_000)
    check(tab.page.locator("#findings").is_hidden(), "an empty list of findings is shown")
    tab.close()


def survives_deaths(browser: Browser, mesh: Mesh, url: str, at: int) -> None:
    tab = Tab(browser, url)
    tab.open("mesh")
    wait("both nodes", lambda: tab.figure("nodes").startswith("2"))
    mesh.kill("far")
    wait("the death of far in the graph", lambda: tab.page.get_by_role("link", name="far, gone").count() == 1)
    check(tab.figure("nodes").startswith("1"), "a dead node counts")
    dead = tab.page.get_by_role("table", name="Nodes").get_by_role("row").filter(has_text="gone")
    check("ms" not in dead.inner_text() and "µs" not in dead.inner_text(), f"a dead node has a round trip: {dead.inner_text()}")
    tab.says("qmesh doctor --forget far", 40)
    tab.looks_right("findings")
    tab.open("events")
    tab.says("far died: it stopped responding")
    tab.open("mesh")
    tab.away = True
    mesh.kill("asked")
    tab.says("does not answer")
    mesh.serve("clock.Clock", "asked", "--console", str(at))
    mesh.serve("echo.Echo", "far")
    wait("the notice to go", lambda: tab.page.locator(".notice").count() == 0)
    tab.page.wait_for_timeout(300)
    tab.away = False
    wait("both nodes again", lambda: tab.figure("nodes").startswith("2"))
    tab.close()


def wants_its_token(browser: Browser, mesh: Mesh, data: str) -> None:
    file = os.path.join(data, "token")
    with open(file, "w") as written:
        written.write(f"{TOKEN}\n")
    at = free_port()
    mesh.serve("clock.Clock", "guarded", "--console", f"0.0.0.0:{at}", "--console-token-file", file)
    url = f"http://127.0.0.1:{at}/"
    check(ask(url, "nodes")[0] == 401, "no token is needed")
    check(ask(url, "nodes", {"Authorization": f"Bearer {TOKEN}x"})[0] == 401, "any token will do")
    for scheme in ("Bearer", "bearer"):
        check(ask(url, "nodes", {"Authorization": f"{scheme} {TOKEN}"})[0] == 200, f"the token is not taken after {scheme}")
    tab = Tab(browser, url)
    # The browser logs every 401.
    tab.away = True
    tab.page.goto(f"{url}#/mesh")
    tab.says("This console is locked")
    check(not tab.page.locator("main").is_visible() and not tab.page.get_by_role("table").count(), "a locked console tells of the mesh")
    tab.is_legible("a locked console")
    tab.page.get_by_label("Token").fill("wrong-token-wrong-token")
    tab.page.get_by_role("button", name="Open").click()
    tab.says("the token is incorrect")
    # As it might be pasted: with a space, a line break, and an invisible character.
    tab.page.get_by_label("Token").fill(f" \ufeff{TOKEN}\u200b ")
    tab.page.get_by_role("button", name="Open").click()
    tab.says("live")
    tab.close()
    tab = Tab(browser, url)
    tab.page.goto(f"{url}#token={TOKEN}")
    tab.says("live")
    check(TOKEN not in tab.page.url, "the token stays in the address")
    tab.close()


# --- mailboxes and topics ---


def call(url: str, service: str, method: str, **arguments: object) -> None:
    answer = ask(url, {"call": {"service": service, "method": method, "arguments": arguments, "timeout_ms": 5000}})[2]
    check("value" in json.loads(answer), f"{service}/{method}: {answer}")


def says_why_there_are_no_messages(browser: Browser, mesh: Mesh, url: str) -> None:
    """First no node serves the services; then one does, but its rules deny the console access."""
    tab = Tab(browser, url)
    pages = [("mailboxes", "mailbox.Mailbox", "qmesh mailbox serve"), ("topics", "topics.Topics", "qmesh topic serve")]
    for route, service, command in pages:
        tab.open(route)
        tab.says(f"No node serves {service}.")
        tab.says(command)
    tab.looks_right("topics-absent")
    rules = os.path.join(mesh.data, "rules.toml")
    with open(rules, "w") as written:
        written.write('[[allow]]\ncallers = ["node/*"]\ncalls = ["*"]\n')
    mesh.start(["mailbox", "serve"], "strict", "--authorize", rules)
    for route, service, _ in pages:
        tab.open(route)
        tab.says(f"This console may not call {service}.")
        check(not tab.page.locator("main .figure:visible, main form:visible").count(), f"{route} shows what it does not know")
    tab.looks_right("topics-refused")
    strict = mesh.nodes.pop("strict")
    strict.terminate()
    strict.wait(30)
    tab.says("No node serves topics.Topics.")
    tab.close()


def mailboxes_are_counted(browser: Browser, mesh: Mesh, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("mailboxes")
    mesh.start(["mailbox", "serve"], "post", "--dead-max", "1")
    tab.says("No mailbox has messages")
    for mailbox in ("billing", "billing", "billing", "shipping"):
        mesh.run("mailbox", "send", mailbox, "invoice 7")
    mesh.run("mailbox", "fetch", "billing", "--as", "billing", "--max", "1", "--then", "reject")
    billing = {"Mailbox": "billing", "Node": "post", "Messages": "2", "Dead letters": "1"}
    age = tab.shows_row("Mailboxes", billing)["Oldest"]
    wait("an age that grows", lambda: tab.shows_row("Mailboxes", billing)["Oldest"] != age)
    tab.shows_row("Mailboxes", {"Mailbox": "shipping", "Messages": "1", "Dead letters": "0"})
    check((tab.figure("messages"), tab.figure("dead letters")) == ("3", "1"), "the figures are not the sums of the rows")
    tab.says("qmesh mailbox retry")
    check(not tab.page.get_by_role("alert").count(), "an alarm without a cause")

    def flows(label: str, *command: str) -> bool:
        mesh.run("mailbox", "send", "shipping", "parcel")
        if command:
            mesh.run("mailbox", *command)
        check(command or tab.figure("acknowledged per second") == "0", "messages that wait count as acknowledged")
        return tab.rate(label) > 0

    wait("a rate of sends", partial(flows, "sent per second"))
    wait("a rate of acknowledgements", partial(flows, "acknowledged per second", "fetch", "shipping", "--as", "shipping"))
    mesh.run("mailbox", "fetch", "billing", "--as", "billing", "--max", "1", "--then", "reject")
    tab.says("No room for more dead letters in billing.dead: 1 message")
    tab.looks_right("mailboxes-in-use")
    tab.page.get_by_label("Filter by name or node").fill("bill")
    check(tab.page.locator("tbody td:first-child").all_inner_texts() == ["billing"], "the filter does not filter")
    tab.close()


def topics_reach_the_terminal_and_back(browser: Browser, mesh: Mesh, url: str) -> None:
    """Two nodes serve topics, so a page that subscribed at both would show each message twice."""
    mesh.start(["topic", "serve"], "hub")
    tab = Tab(browser, url)
    tab.open("topics")
    tab.says("on 2 nodes")
    topic, payload, wanted = (tab.page.get_by_label(label) for label in ("Topic to publish to", "Payload", "Topics to subscribe to"))
    topic.fill("orders.*")
    payload.press("Control+Enter")
    tab.says("Not published")
    wanted.fill("orders..")
    wanted.press("Enter")
    tab.says("Not subscribed")

    command = [mesh.qmesh, "topic", "sub", "orders.>", "--count", "1", "--data-dir", mesh.data, "-o", "json"]
    terminal = mesh.nodes["terminal"] = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    tab.shows_row("Subscribers", {"Filter": "orders.>", "When slow": "drop oldest", "Dropped": "0"})
    check(terminal.stdout and "subscribed" in terminal.stdout.readline(), "the terminal has not subscribed")
    topic.fill(f"orders.{MARKUP}")
    payload.fill('a "pear"\nfor Zoë')
    tab.page.get_by_label("Keep as the last value").check()
    tab.page.get_by_role("button", name="Publish", exact=True).click()
    tab.says("to 1 subscriber on 1 node")
    terminal.wait(30)
    heard = json.loads(terminal.stdout.readline() if terminal.stdout else "")["message"]
    check((heard["topic"], heard["payload"]) == (f"orders.{MARKUP}", {"text": 'a "pear"\nfor Zoë'}), f"the terminal got {heard}")
    tab.shows_row("Publishers", {"Topic": f"orders.{MARKUP}", "Publisher": heard["publisher"], "Published": "1", "Last value": "kept"})

    wanted.fill("stock.*")
    tab.page.get_by_role("button", name="Subscribe", exact=True).click()
    tab.says("Subscribed to stock.*")
    payloads = tab.page.locator(".messages .payload")
    sent: list[str] = []
    for number in range(8):
        sent.insert(0, f"{MARKUP} {number}")
        mesh.run("topic", "pub", "stock.pears", sent[0], "--header", f"shop={MARKUP}")
        tab.says(sent[0])
    check(payloads.all_inner_texts() == sent, f"not each once, the newest first: {payloads.all_inner_texts()}")
    check("Subscribed again" not in tab.page.inner_text("main"), "the page subscribes at several nodes")
    tab.says(f"shop: {MARKUP}")
    tab.shows_row("Subscribers", {"Filter": "stock.*", "Read": "8"})

    # A hidden page does not poll, and the node buffers 100 messages for it.
    turn = "(value) => { Object.defineProperty(document, 'hidden', { value, configurable: true }); document.dispatchEvent(new Event('visibilitychange')); }"
    tab.page.evaluate(turn, True)
    for _ in range(150):
        call(url, "topics.Topics", "publish", topic="stock.plums", payload={"base64": "/wA="}, headers=None, retain=None)
    tab.page.evaluate(turn, False)
    tab.says("Missed ")
    missed = wait("the drops in the figure", lambda: int(tab.rate("dropped")))
    tab.says(f"Missed {missed} messages.")
    tab.shows_row("Subscribers", {"Filter": "stock.*", "Dropped": str(missed)})
    wait("each message shown or counted", lambda: payloads.filter(has_text="/wA=").count() + missed == 150)
    mesh.run("topic", "pub", "stock.pears", MARKUP + "x" * 300)
    tab.says("x" * 300)
    tab.looks_right("topics-in-use")

    tab.page.get_by_role("button", name="Stop").click()
    mesh.run("topic", "pub", "stock.pears", "too late")
    wait("the end of the subscription", lambda: tab.figure("subscribers") == "0")
    check("too late" not in tab.page.inner_text("main"), "a stopped subscription goes on")
    tab.close()


def durable_services_are_listed(browser: Browser, mesh: Mesh, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("state")
    tab.says("No node serves a durable service.")
    program = os.path.join(os.path.dirname(mesh.qmesh), "durable-node")
    mesh.nodes["bank"] = subprocess.Popen([program, "--name", "bank", "--data-dir", mesh.data, "--preset", "lan"], stderr=subprocess.DEVNULL, text=True)
    mesh.run("call", "bank.Account/deposit", '{"cents":5}', "--by-key", "ada", "--node", "asked")
    tab.says("state-bank.Account.db")
    tab.looks_right("state-in-use")
    tab.close()


def replicas_are_listed(browser: Browser, mesh: Mesh, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("replicas")
    tab.says("No node serves replica.Maps.")
    for name, command in (("replicas", ["serve", "--name", "replicas", "--preset", "lan"]), ("watch", ["watch", "<b>flags</b>", "--node", "replicas"])):
        line = [mesh.qmesh, "map", *command, "--data-dir", mesh.data]
        mesh.nodes[name] = subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, text=True)
        wait("the page", lambda: "No node serves" not in tab.page.inner_text("main"))
    tab.says("<b>flags</b>")
    wait("the watch", lambda: tab.figure("watches") == "1")
    tab.looks_right("replicas-in-use")
    tab.close()


def a_canary_is_charted(browser: Browser, mesh: Mesh, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("policy")
    tab.says("No policy file is in force.")
    for name in ("old", "new"):
        mesh.serve("echo.Echo", name, "--service-version", name)
    mesh.start(["load", "echo.Echo", "--rate", "50"], "load")
    file = os.path.join(mesh.data, "policy.toml")
    with open(file, "w", encoding="utf-8") as policy:
        policy.write('# <b>text</b>\n[service."echo.Echo"]\ncanary = { version = "new", steps = [50] }\n')
    mesh.run("policy", "apply", file, "--node", "asked")
    tab.says("# <b>text</b>")
    tab.says("Canary new of echo.Echo")
    wait("two lines in each chart", lambda: tab.page.locator('.plot path[d*="L"]').count() == 4)
    tab.looks_right("policy-in-use")
    tab.close()


def messages_are_shown(browser: Browser, qmesh: str) -> None:
    """Uses a separate mesh, since the other checks count nodes and failed calls."""
    with tempfile.TemporaryDirectory() as data:
        mesh = Mesh(qmesh, data)
        try:
            url = mesh.serve("clock.Clock", "asked", "--console", str(free_port())) or ""
            for shows in (says_why_there_are_no_messages, mailboxes_are_counted, topics_reach_the_terminal_and_back, durable_services_are_listed,
                          replicas_are_listed, a_canary_is_charted):
                began = time.monotonic()
                shows(browser, mesh, url)
                print(f"console: {shows.__name__} in {time.monotonic() - began:.1f} s", flush=True)
        finally:
            mesh.end()


def pictures(browser: Browser, url: str, folder: str) -> None:
    os.makedirs(folder, exist_ok=True)
    for scheme in ("light", "dark"):
        tab = Tab(browser, url, color_scheme=scheme)
        for route in PAGES:
            tab.open(route)
            tab.page.wait_for_timeout(6000)
            tab.page.screenshot(path=os.path.join(folder, f"{route.replace('/', '-')}-{scheme}.png"), full_page=True)
        tab.close()


def main() -> None:
    qmesh = os.path.abspath(sys.argv[1])
    with tempfile.TemporaryDirectory() as data, sync_playwright() as playwright:
        mesh, at = Mesh(qmesh, data), free_port()
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=BROWSER)
        try:
            url = mesh.serve("clock.Clock", "asked", "--console", str(at)) or ""
            mesh.serve("echo.Echo", "far")
            check(url == f"http://127.0.0.1:{at}/", f"the console is at {url}")
            wait("the service", lambda: "value" in ask(url, say())[2])
            refusals(url)
            refuses_to_start(mesh)
            load = Load(url)
            for shows in (
                pages_load, odd_addresses_are_pages, tells_nothing_before_it_knows, numbers_are_right, numbers_agree, tables_stand_still,
                traces_are_found, form_calls, form_rounds_nothing, graph_is_legible, clocks_are_blamed_alone_for_what_they_did,
                light_and_dark, by_keyboard, a_hidden_tab_asks_nothing, names_deadlocks, names_who_is_missing, findings_are_text,
            ):
                began = time.monotonic()
                shows(browser, url, *([load] if shows is numbers_are_right else []))
                print(f"console: {shows.__name__} in {time.monotonic() - began:.1f} s", flush=True)
            a_trace_is_as_in_the_terminal(browser, mesh, url)
            if len(sys.argv) > 2:
                pictures(browser, url, sys.argv[2])
            load.stop()
            check(load.failed == 0, f"{load.failed} of {load.calls} calls failed")
            survives_deaths(browser, mesh, url, at)
            wants_its_token(browser, mesh, data)
            messages_are_shown(browser, qmesh)
        finally:
            browser.close()
            mesh.end()
    print(f"console: {len(PAGES)} pages, {load.calls} calls of load, and what must not be asked is refused")


main()

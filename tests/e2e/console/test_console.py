"""Tests the console in a real browser, against a real mesh under a load of known rate.

The tests share that mesh, so those that disturb it come last.
"""

import json
import os
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
from playwright.sync_api import Browser, Route, expect

from e2e.console.browser import Tab
from e2e.console.nodes import NamedMesh, ask
from e2e.support.ports import free_port, port_of
from e2e.support.waiting import wait

CALLS_PER_SECOND = 20
PAGES = ["mesh", "node/asked", "services", "service/echo.Echo", "actors", "actors/far", "policy", "traces", "logs", "events"]
# This percent sign is not a valid URL escape.
TOKEN = "a-token-that-nobody-guesses-100%"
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


# --- the load ---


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


@pytest.fixture(scope="module")
def url(mesh: NamedMesh) -> str:
    """The address of the console on the node `asked`, which calls the node `far`."""
    at = free_port()
    url = mesh.serve("clock.Clock", "asked", "--console", str(at))
    mesh.serve("echo.Echo", "far")
    assert url == f"http://127.0.0.1:{at}/", f"the console is at {url}"
    wait("the service", lambda: "value" in ask(url, say())[2])
    return url


@pytest.fixture(scope="module", autouse=True)
def load(url: str) -> Iterator[Load]:
    load = Load(url)
    yield load
    load.stop()


# --- requests that the server rejects ---


def test_refusals(url: str) -> None:
    status, headers, _ = ask(url, "nodes")
    assert status == 200, f"a question is answered with {status}"
    with urllib.request.urlopen(url, timeout=5) as response:
        for served in (headers, response.headers):
            policy = served["Content-Security-Policy"]
            for directive in ("default-src 'none'", "script-src 'self'", "style-src 'self'", "frame-ancestors 'none'"):
                assert directive in policy, f"no {directive} in {policy}"
            assert "unsafe" not in policy, policy
            assert served["X-Content-Type-Options"] == "nosniff", "types are sniffed"
            assert served["Cache-Control"] == "no-store", "pages are kept"
            assert served["Access-Control-Allow-Origin"] is None, "others may read"
    address = url.removeprefix("http://").rstrip("/")
    for sent, expected in [
        ({"Host": f"evil.example:{address.split(':')[1]}"}, 403),
        ({"Origin": "http://evil.example"}, 403),
        ({"Origin": f"http://{address}", "Sec-Fetch-Site": "cross-site"}, 403),
        ({"Content-Type": "text/plain"}, 415),
        ({"Origin": f"http://{address}", "Sec-Fetch-Site": "same-origin"}, 200),
    ]:
        status, _, _ = ask(url, "nodes", sent)
        assert status == expected, f"{sent} is answered with {status}, not {expected}"
    assert ask(url, {"format_disk": {}})[0] == 400, "an unknown question is not refused"


# --- the user interface ---


def test_pages_load(browser: Browser, url: str) -> None:
    """All pages: wide and narrow, in light and dark."""
    trace = min(wait("a trace", lambda: traces(url)))
    for scheme in ("light", "dark"):
        tab = Tab(browser, url, color_scheme=scheme)
        for route in [*PAGES, f"trace/{trace}"]:
            tab.open(route)
            tab.page.locator("main > .page").wait_for()
            tab.page.wait_for_timeout(700)
            assert tab.page.locator("h1").count() == 1, f"{route} has no title"
            tab.is_legible(f"{route} in {scheme}")
            tab.fits_a_phone(route)
        tab.page.evaluate("""for (const tone of ["", "good", "warn", "bad", "info"]) {
            const chip = Object.assign(document.createElement("span"), { className: `chip ${tone}`, textContent: `a chip ${tone}` });
            document.querySelector(".panel").append(chip);
        }""")
        tab.is_legible(f"chips in {scheme}")
        tab.close()


def test_odd_addresses_are_pages(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    for route in ("%", "constructor", "node/%zz"):
        tab.open(route)
        tab.page.locator("h1").wait_for(state="attached")
    tab.close()


def test_tells_nothing_before_it_knows(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    tab.page.add_init_script("window.asked = 0; window.fetch = () => { window.asked += 1; return new Promise(() => {}); }")
    for route in ("mesh", "service/echo.Echo", "events"):
        tab.page.goto(f"{url}#/{route}")
        tab.page.reload()
        wait("a question", lambda: tab.page.evaluate("window.asked"))
        said = tab.page.inner_text("main")
        assert not said, f"without an answer, {route} says {said}"
    tab.close()


def test_numbers_are_right(browser: Browser, url: str, load: Load) -> None:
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
    assert failed == "0%", f"{failed} failed"
    wait("far in the graph", lambda: tab.page.get_by_role("link", name="far, ready").count() == 1)
    tab.says("asked → far")
    tab.open("services")
    tab.says("echo.Echo")
    row = tab.page.get_by_role("row").filter(has_text="echo.Echo").inner_text()
    assert "far" in row, f"who offers it: {row}"
    tab.open("actors/far")
    tab.says("service/echo.Echo")
    tab.close()


def test_numbers_agree(browser: Browser, url: str) -> None:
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
        assert min(rows) <= micros(shown) <= max(rows), f"{route}: p99 of all calls {shown}, of the rows {rows} µs"
    tab.close()


def test_tables_stand_still(browser: Browser, url: str) -> None:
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
        assert order() == seen, f"the table moves {why}"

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


def test_traces_are_found(browser: Browser, url: str) -> None:
    """Failed calls come first; filters are stored in the URL; an id prefix finds a trace without mixing it with others."""
    late = {"call": {"service": "clock.Clock", "method": "wait", "arguments": {"millis": 3000}, "timeout_ms": 50}}
    assert "DeadlineExceeded" in ask(url, late)[2], "a call is not late"
    slow = {"call": {"service": "clock.Clock", "method": "wait", "arguments": {"millis": 150}, "timeout_ms": 9000}}
    assert "value" in ask(url, slow)[2], "a slow call failed"
    tab = Tab(browser, url)
    tab.open("traces")
    rows, service, outcome = (tab.page.locator(found) for found in ("tbody tr", "#trace-service", "#trace-outcome"))
    wait("the failed and the slow call", lambda: rows.count() >= 2)
    assert "deadline exceeded" in rows.first.inner_text(), f"failed calls are not the first: {rows.all_inner_texts()[:3]}"
    assert "echo.Echo/say" not in rows.first.inner_text(), "quick calls hide the others"
    outcome.select_option("failed")
    service.select_option("clock.Clock")
    tab.page.wait_for_url("**/#/traces?outcome=failed&service=clock.Clock")
    tab.page.reload()
    wait("what was chosen before the reload", lambda: service.input_value() == "clock.Clock")
    assert outcome.input_value() == "failed", "a reload loses a filter"
    wait("the failed call alone", lambda: rows.count() >= 1 and all("deadline" in row for row in rows.all_inner_texts()))
    tab.page.go_back()
    wait("the choice before", lambda: service.input_value() == "")
    assert outcome.input_value() == "failed", "a step back loses two filters"
    tab.page.go_forward()
    wait("the choice again", lambda: service.input_value() == "clock.Clock")

    ids = [one[0] for one in traces(url)]
    begin = max(ids, key=ids.count)
    tab.open(f"trace/{begin}")
    tab.says(f"traces begin with {begin}")
    assert rows.count() > 1 and not tab.page.locator(".fall-row").count(), "several traces are shown as one"
    rows.first.locator("a").click()
    tab.page.locator(".fall-row").first.wait_for()
    whole = tab.page.url.rpartition("/")[2]
    assert len(whole) == 32 and whole.startswith(begin), f"the chosen one is {whole}"
    tab.open(f"trace/{whole[:20].upper()}")
    tab.page.wait_for_url(f"**/#/trace/{whole}")
    tab.close()


def test_form_calls(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("service/echo.Echo")
    tab.page.locator("#call-method").select_option("say")
    arguments = tab.page.get_by_label("Arguments as JSON")
    assert json.loads(arguments.input_value()) == {"text": ""}, f"an example: {arguments.input_value()}"
    arguments.fill('{"text": "from the form"}')
    tab.page.get_by_role("button", name="Call", exact=True).click()
    tab.says("Answered")
    after = wait("the time of the call", lambda: tab.page.locator(".took").inner_text())
    tab.is_legible("an answer")
    assert '"from the form"' in tab.page.locator("pre.answer").inner_text(), "the answer is not shown"
    tab.says("echo.Echo/say far")
    tab.page.get_by_role("link", name="Open the trace").click()
    tab.page.wait_for_url("**/#/trace/*")
    wait("what the form said", lambda: f"after {tab.figure('took')}" == after)
    assert tab.page.locator(".fall-row").count() == 1, "a call is not one row"
    tab.page.locator(".fall-row").click()
    for part in ("called by asked", "attempt 1 at far", "queue", "handler"):
        tab.says(part)
    tab.page.get_by_role("button", name="attempt 1 at far").click()
    tab.says("qmesh.retries.left")
    tab.page.go_back()
    tab.open("service/echo.Echo")
    tab.page.locator("#call-method").select_option("fail")
    arguments.fill('{"reason": "on purpose"}')
    arguments.press("Control+Enter")
    tab.says("Failed: the service returned its own error")
    arguments.fill("{")
    tab.page.get_by_role("button", name="Call", exact=True).click()
    tab.says("The arguments are not JSON")
    tab.close()


def test_form_rounds_nothing(browser: Browser, url: str) -> None:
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
    assert '"id": 18446744073709551615' in shown, f"the answer became {shown}"
    assert '"id": 9007199254740993' in sent[0], f"the arguments became {sent[0]}"
    tab.close()


def test_graph_is_legible(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("services")
    session = {"path": "tcp", "blocked": {"quic": "quic://b:7400: no answer"}}
    path = tab.page.evaluate("async (session) => (await import('/format.js')).pathOf(session)", session)
    assert path == "tcp; not by quic://b:7400: no answer", f"a worse path is shown as {path}"
    for count, width in ((2, 1100), (4, 1100), (6, 700), (9, 1184), (9, 700), (9, 330), (11, 600)):
        seen = tab.page.evaluate(CROWDED, [count, width])
        assert not seen["wrong"], f"{count} nodes on {width} px: {seen['wrong']}"
        names = [words for words in seen["words"] if words.startswith("sh")]
        assert len(set(names)) == count, f"{count} nodes on {width} px: names are alike: {names}"
    tab.close()


def test_clocks_are_blamed_alone_for_what_they_did(browser: Browser, url: str) -> None:
    """The node reports whether there is clock skew. (A Rust test of `Waterfall` checks that it is right.)"""
    note = """async (clocks_differ) => {
      const { Waterfall } = await import("/waterfall.js");
      const span = { kind: "client", span: "1", node: "asked", name: "a.A/a", duration_us: 400, duration_text: "400µs", status: "ok", attributes: {} };
      const fall = new Waterfall();
      fall.show({ rows: [{ ...span, depth: 0, from_us: 0 }], clocks_differ, incomplete: [], outline: { rows: [] } });
      return fall.note.textContent;
    }"""
    tab = Tab(browser, url)
    tab.open("services")
    assert tab.page.evaluate(note, False) == "", "the clocks are blamed for nothing"
    assert "clocks" in tab.page.evaluate(note, True), "clocks that differ are not blamed"
    tab.close()


def test_light_and_dark(browser: Browser, url: str) -> None:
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
            assert background(tab) == seen["light"], "the switch does not make it light"
            tab.page.reload()
            assert background(tab) == seen["light"], "the choice is not kept"
        tab.close()
    assert seen["light"] != seen["dark"], f"one colour for both: {seen}"


def test_by_keyboard(browser: Browser, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("mesh")
    focused = "(document.activeElement.getAttribute('aria-label') ?? document.activeElement.textContent).trim()"
    reached: list[str] = []
    for _ in range(40):
        tab.page.keyboard.press("Tab")
        reached.append(tab.page.evaluate(focused))
    for name in ("Skip to the page", "Services", "Events"):
        assert name in reached, f"{name} is out of reach: {reached}"
    assert any(name.startswith("far, ready") for name in reached), f"no node of the graph is in reach: {reached}"
    tab.page.get_by_role("link", name="far, ready").focus()
    tab.page.keyboard.press("Enter")
    tab.page.wait_for_url("**/#/node/far")
    tab.close()


def test_a_hidden_tab_asks_nothing(browser: Browser, url: str) -> None:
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
    assert not asked, f"hidden, it asks {asked}"
    tab.page.evaluate(turn.format("false"))

    def asks() -> bool:
        # Playwright reports requests only while we wait on the page.
        tab.page.wait_for_timeout(200)
        return bool(asked)

    wait("questions of a tab that is seen again", asks)
    tab.close()


def test_names_deadlocks(browser: Browser, url: str) -> None:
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
            assert part in said, f"no {part} in {said}"
    tab.is_legible("an alarm")
    tab.page.unroute("**/api/rates")
    wait("the alarm to go", lambda: tab.page.get_by_role("alert").filter(has_text="Deadlock").count() == 0)
    tab.close()


def test_names_who_is_missing(browser: Browser, url: str) -> None:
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


def test_findings_are_text(browser: Browser, url: str) -> None:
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
    assert tab.page.locator("#findings").is_hidden(), "an empty list of findings is shown"
    tab.close()


def test_a_bar_leads_to_its_traces(browser: Browser, url: str) -> None:
    """The charts show the calls from before the page was opened."""
    tab = Tab(browser, url)
    tab.open("service/echo.Echo?method=say&range=10m")
    bar = tab.page.get_by_role("group", name="Calls", exact=True).get_by_role("link").last
    bar.hover()
    expect(tab.page.locator(".readout").first).to_contain_text("/s, ")
    bar.click()
    tab.page.wait_for_url("**/#/traces?service=echo.Echo&method=say&outcome=any&from=*&to=*")
    tab.says("echo.Echo/say")
    tab.close()


def test_logs_are_searched_and_followed(browser: Browser, url: str) -> None:
    """The records of the nodes are filtered by the address. A later record is added, and stays text."""
    tab = Tab(browser, url)
    tab.open("logs?node=far&text=SERVICE_READY")
    rows = tab.page.locator(".logs li")
    expect(rows).to_have_count(1, timeout=20_000)
    expect(rows).to_contain_text("service=echo.Echo")
    record = {
        "seq": 1, "unix_us": time.time_ns() // 1000, "node": "far", "level": "error", "target": "shop", "service": "shop.Cart", "method": "add",
        "trace": "0af7651916cd43dd8448eb211c80319c", "message": "<b>sold out</b>", "fields": {"exception.stacktrace": "line 1\nline 2"},
    }
    later = {"everywhere": {"far": {"logs": {"records": [record], "omitted": 0, "has_withheld": False, "cursor": 1}}, "old": {"unknown": "too old"}}}
    tab.page.route("**/api/ask", lambda route: route.fulfill(json=later) if '"logs"' in (route.request.post_data or "") else route.continue_())
    tab.says("<b>sold out</b>")
    tab.says("No logs of old: too old")
    expect(rows).to_have_count(2)
    expect(tab.page.get_by_role("link", name="trace 0af76519")).to_have_attribute("href", f"#/trace/{record['trace']}")
    tab.looks_right("logs")
    tab.close()


def test_a_trace_is_as_in_the_terminal(browser: Browser, mesh: NamedMesh, url: str) -> None:
    """The page and `qmesh trace` show the same numbers."""
    trace = ask(url, say())[1]["X-Qmesh-Trace"]
    tab = Tab(browser, url)
    tab.open(f"trace/{trace}")
    command = [str(mesh.qmesh), "trace", trace, "--data-dir", str(mesh.data_dir)]

    def agree() -> bool:
        # Spans from other nodes may arrive slightly later.
        shown = subprocess.run(command, capture_output=True, text=True, timeout=30).stdout
        calls, nodes, took = (tab.figure(label) for label in ("calls", "nodes", "took"))
        return f"{calls} call on {nodes} nodes, {took}\n" in shown

    wait("the same numbers of a trace in the browser and the terminal", agree)
    tab.page.get_by_role("button", name="Unfold all").click()
    tab.says("attempt 1 at far")
    tab.close()


def test_pictures(browser: Browser, url: str) -> None:
    if not (folder := Tab.screenshots):
        pytest.skip("needs --screenshots")
    for scheme in ("light", "dark"):
        tab = Tab(browser, url, color_scheme=scheme)
        for route in [*PAGES, f"trace/{ask(url, say())[1]['X-Qmesh-Trace']}"]:
            tab.open(route)
            tab.page.wait_for_timeout(6000)
            tab.page.screenshot(path=os.path.join(folder, f"{route.replace('/', '-')}-{scheme}.png"), full_page=True)
        tab.close()


def test_no_call_of_the_load_has_failed(load: Load) -> None:
    load.stop()
    assert load.failed == 0, f"{load.failed} of {load.calls} calls failed"


# --- tests that disturb the mesh ---


def test_survives_deaths(browser: Browser, mesh: NamedMesh, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("mesh")
    wait("both nodes", lambda: tab.figure("nodes").startswith("2"))
    mesh.kill("far")
    wait("the death of far in the graph", lambda: tab.page.get_by_role("link", name="far, gone").count() == 1)
    assert tab.figure("nodes").startswith("1"), "a dead node counts"
    dead = tab.page.get_by_role("table", name="Nodes").get_by_role("row").filter(has_text="gone")
    assert "ms" not in dead.inner_text() and "µs" not in dead.inner_text(), f"a dead node has a round trip: {dead.inner_text()}"
    tab.says("qmesh doctor --forget far", 40)
    tab.looks_right("findings")
    tab.open("events")
    tab.says("far died: it stopped responding")
    tab.open("mesh")
    tab.away = True
    mesh.kill("asked")
    tab.says("does not answer")
    mesh.serve("clock.Clock", "asked", "--console", str(port_of(url.rstrip("/"))))
    mesh.serve("echo.Echo", "far")
    wait("the notice to go", lambda: tab.page.locator(".notice").count() == 0)
    tab.page.wait_for_timeout(300)
    tab.away = False
    wait("both nodes again", lambda: tab.figure("nodes").startswith("2"))
    tab.close()


def test_wants_its_token(browser: Browser, mesh: NamedMesh) -> None:
    file = mesh.file("token", f"{TOKEN}\n")
    at = free_port()
    mesh.serve("clock.Clock", "guarded", "--console", f"0.0.0.0:{at}", "--console-token-file", file)
    url = f"http://127.0.0.1:{at}/"
    assert ask(url, "nodes")[0] == 401, "no token is needed"
    assert ask(url, "nodes", {"Authorization": f"Bearer {TOKEN}x"})[0] == 401, "any token will do"
    for scheme in ("Bearer", "bearer"):
        assert ask(url, "nodes", {"Authorization": f"{scheme} {TOKEN}"})[0] == 200, f"the token is not taken after {scheme}"
    tab = Tab(browser, url)
    # The browser logs every 401.
    tab.away = True
    tab.page.goto(f"{url}#/mesh")
    tab.says("This console is locked")
    assert not tab.page.locator("main").is_visible() and not tab.page.get_by_role("table").count(), "a locked console tells of the mesh"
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
    assert TOKEN not in tab.page.url, "the token stays in the address"
    tab.close()


# Last, because that node may join before it fails, and then counts as dead.
def test_refuses_to_start(mesh: NamedMesh) -> None:
    """The console requires a token on an address that other hosts can reach."""
    command = [str(mesh.qmesh), "serve", "clock.Clock", "--name", "open", "--data-dir", str(mesh.data_dir), "--console", f"0.0.0.0:{free_port()}"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=30)
    assert ended.returncode == 2 and "token" in ended.stderr, f"a console for everybody: {ended}"

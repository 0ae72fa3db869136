#!/usr/bin/env python3
"""Stages five incidents in a shop with default settings. When they have ended, finds each cause in a real browser,
within three clicks of the console's front page. It takes the arguments of console.py, and also requires `msgspec`."""

import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from playwright.sync_api import Locator, expect, sync_playwright

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from failures import check
from harness import BROWSER, MARKUP, Mesh, Tab, ask, wait
from ports import free_port

HERE = Path(__file__).absolute().parent
CLICKS_MAX = 3
# A node records only 50 new traces a second whole, so the slow calls start on a node without other traffic.
PLAYS = {"front": ["slow_dependency"], "visitors": ["rare_errors", "hot_key", "greetings", "backlog"]}
SERVICES = {"shop.Front", "shop.Checkout", "shop.Orders", "shop.Cart", "shop.Stock", "shop.Prices", "echo.Echo", "mailbox.Mailbox"}
LEVELS = 20


# --- the incidents ---


def start_shop(mesh: Mesh) -> str:
    """Starts all programs, and returns the address of the console."""
    url = mesh.start(["mailbox", "serve"], "post", "--console", str(free_port())) or ""
    environment = {**os.environ, "QMESH_BINARY": mesh.qmesh, "PYTHONPATH": str(HERE.parents[1] / "services/python/src")}
    for role in ("front", "orders", "warehouse", "visitors"):
        command = [sys.executable, str(HERE / "troubled_shop.py"), role, "--data-dir", mesh.data]
        pipe = subprocess.PIPE
        mesh.nodes[role] = subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, text=True)
    mesh.serve("echo.Echo", "greeter")

    def is_ready(node: str) -> bool:
        answer = json.loads(ask(url, {"of": {"node": node, "query": "services"}})[2])
        return {service["name"] for service in answer.get("services", []) if service["nodes"]} >= SERVICES

    wait("all services", lambda: all(map(is_ready, PLAYS)), 60)
    return url


def stage(mesh: Mesh) -> None:
    """Runs the incidents at the same time, and ends them. No console is open meanwhile."""
    for role, plays in PLAYS.items():
        print(*plays, sep="\n", file=mesh.nodes[role].stdin, flush=True)
    time.sleep(2)
    mesh.kill("greeter")
    for role, plays in PLAYS.items():
        output = mesh.nodes[role].stdout
        ended = {output.readline().strip() for _ in plays if output}
        check(ended == set(plays), f"of {plays}, only these have ended: {ended}")
    mesh.serve("echo.Echo", "greeter")
    mesh.run("mailbox", "receive", "invoices", "--as", "invoices", "--count", "100", "--node", "post")


# --- the ways to their causes ---


class Search:
    """A way from the front page to a cause, which counts its clicks."""

    def __init__(self, tab: Tab) -> None:
        self.tab, self.clicks = tab, 0
        tab.open("mesh")

    def click(self, target: Locator) -> None:
        self.clicks += 1
        check(self.clicks <= CLICKS_MAX, "too many clicks")
        target.click()
        # Lists stand still under the pointer.
        self.tab.page.mouse.move(2, 2)

    def incident(self, text: str) -> None:
        hour = self.tab.page.get_by_role("region", name="Last hour")
        hour.locator("tbody tr").first.wait_for()
        link, more = hour.get_by_role("link", name=re.compile(text)), hour.get_by_role("button", name="Show all")
        if not link.count() and more.is_visible():
            self.click(more)
        self.click(link.first)

    def trace(self, text: str) -> None:
        self.click(self.tab.page.get_by_role("table", name="Traces").get_by_role("row").filter(has_text=re.compile(text)).first)


def the_slow_dependency_is_named(tab: Tab) -> None:
    search = Search(tab)
    search.incident("shop.Checkout: calls were slow")
    search.trace(r"shop.Checkout/buy.*ok[12]\.\d+s")
    expect(tab.page.locator(".verdict")).to_contain_text("was spent in shop.Stock/reserve on warehouse")
    tab.says("no index for piano")
    tab.looks_right("slow-trace")
    tab.page.get_by_role("link", name="Logs of this trace").click()
    tab.page.wait_for_url("**/#/logs?trace=*")
    tab.says("placed an order for piano")


def each_rare_error_has_its_text(tab: Tab) -> None:
    search = Search(tab)
    search.incident(r"shop.Prices: 2 of [\d,]+ calls failed")
    for row in (500, 1500):
        tab.says(f"the checksum of row {row} is wrong")
    search.trace("row 500")
    expect(tab.page.locator(".verdict")).to_contain_text(re.compile("shop.Prices/quote on warehouse failed: .*the checksum of row 500 is wrong"))


def the_hot_key_is_named(tab: Tab) -> None:
    search = Search(tab)
    search.incident("flash-sale.* of shop.Cart was hot")
    tab.shows_row("Traces", {"Method": "shop.Cart/add", "Key": "flash-sale"})
    search.trace("flash-sale")
    tab.says("key flash-sale")


def the_crash_and_its_failed_calls_are_named(tab: Tab) -> None:
    Search(tab).incident("greeter died")
    expect(tab.page.locator("h1")).to_have_text("greeter")
    search = Search(tab)
    search.incident(r"echo.Echo: \d+ of \d+ calls failed")
    search.trace("echo.Echo/say")
    expect(tab.page.locator(".verdict")).to_contain_text(re.compile("echo.Echo/say on .* failed"))


def the_backlog_is_charted(tab: Tab) -> None:
    Search(tab).incident(r"invoices had a backlog of \d+ messages")
    tab.page.wait_for_url("**queue=invoices")
    wait("the backlog's chart", lambda: re.search(r"up to \d{2,} messages", tab.page.inner_text("main")))


# --- the pages on those ways ---


def services_point_at_what_they_call(tab: Tab) -> None:
    tab.open("mesh")
    graph = tab.page.get_by_role("group", name="Services, and the calls between them")

    def left(service: str) -> float:
        box = graph.get_by_role("link", name=f"{service}:").bounding_box()
        return box["x"] if box else 0

    check(left("node/front") < left("shop.Checkout") < left("shop.Orders") < left("shop.Stock"), "a callee is not right of its caller")
    mailbox = graph.get_by_role("link", name="mailbox.")
    expect(mailbox).to_have_count(0)
    tab.looks_right("front-page")
    tab.page.get_by_role("region", name="Calls between services").get_by_role("button", name="internal service").click()
    expect(mailbox.first).to_be_visible()
    cycle = """async () => {
      const arrows = ["ab", "bc", "ca", "ac"].map(([from, to]) => ({ from, to }));
      const { routes } = (await import("/layers.js")).layers(["c", "b", "a"], arrows);
      return routes.map((route) => route.map((slot) => slot.column).join(""));
    }"""
    check(tab.page.evaluate(cycle) == ["01", "12", "210", "012"], f"a cycle has the routes {tab.page.evaluate(cycle)}")


def traces_are_searched(tab: Tab) -> None:
    rows = tab.page.get_by_role("table", name="Traces").locator("tbody tr")
    tab.open("traces")
    tab.page.get_by_label("Error text").fill("CHECKSUM")
    expect(rows).to_have_count(2)
    trace = (rows.first.get_by_role("link").get_attribute("href") or "").rpartition("/")[2]
    for label, value, count in [
        ("Method", "buy", 0), ("Key", "flash-sale", 0), ("Trace id", trace[:10], 1), ("At least, ms", "60000", 0), ("At most, ms", "0", 0),
        ("From", "2100-01-01T00:00", 0), ("To", "2001-01-01T00:00", 0),
    ]:
        field = tab.page.get_by_label(label, exact=True)
        field.fill(value)
        expect(rows, label).to_have_count(count)
        field.fill("")
        expect(rows, label).to_have_count(2)


def call(tab: Tab, service: str, method: str, arguments: object, key: str = "") -> None:
    tab.open(f"service/{service}")
    tab.page.locator("#call-method").select_option(method)
    tab.page.get_by_label("Key", exact=True).fill(key)
    tab.page.get_by_label("Arguments as JSON").fill(json.dumps(arguments))
    tab.page.get_by_role("button", name="Call", exact=True).click()
    tab.page.get_by_role("link", name="Open the trace").click()


def the_form_calls_an_entity(tab: Tab) -> None:
    call(tab, "shop.Cart", "add", {}, key=MARKUP)
    tab.says(f"key {MARKUP}")
    check(tab.figure("failed") == "0", "the call of an entity failed")


def a_deep_trace_with_odd_text_is_readable(tab: Tab) -> None:
    call(tab, "shop.Front", "descend", {"levels": LEVELS, "text": f"{MARKUP}\x1b[2J\u202e{'long' * 500}"})
    calls = tab.page.locator(".fall-name .call")
    expect(calls).to_have_count(LEVELS)
    lefts = calls.evaluate_all("names => names.map((name) => name.getBoundingClientRect().left)")
    check(all(outer + 8 <= inner for outer, inner in itertools.pairwise(lefts)), f"the levels start at {lefts}")
    check(calls.evaluate_all("names => names.every((name) => name.getClientRects().length === 1)"), "a name is broken")
    tab.says(MARKUP + "\\u{1b}[2J\\u{202e}long")
    expect(tab.page.locator(".fall-texts pre").first).to_contain_text("ValueError")
    tab.looks_right("deep-trace")
    tab.open("traces?method=descend")
    tab.says(MARKUP + "\\u{1b}[2J")
    tab.looks_right("odd-traces")
    tab.open("logs?level=error&text=pear")
    tab.says(MARKUP + "\\u{1b}[2J")


def main() -> None:
    expect.set_options(timeout=20_000)
    with tempfile.TemporaryDirectory() as data, sync_playwright() as playwright:
        mesh = Mesh(os.path.abspath(sys.argv[1]), data)
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=BROWSER)
        try:
            url = start_shop(mesh)
            stage(mesh)
            for shows in (
                the_slow_dependency_is_named, each_rare_error_has_its_text, the_hot_key_is_named, the_crash_and_its_failed_calls_are_named,
                the_backlog_is_charted, services_point_at_what_they_call, traces_are_searched, the_form_calls_an_entity,
                a_deep_trace_with_odd_text_is_readable,
            ):
                began, tab = time.monotonic(), Tab(browser, url)
                shows(tab)
                tab.close()
                print(f"console: {shows.__name__} in {time.monotonic() - began:.1f} s", flush=True)
        finally:
            browser.close()
            mesh.end()


if __name__ == "__main__":
    main()

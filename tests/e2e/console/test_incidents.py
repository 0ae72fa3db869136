"""Stages five incidents in a shop with default settings. When they have ended, finds each cause in a real browser,
within three clicks of the console's front page. It requires `msgspec`."""

import itertools
import json
import re
import subprocess
import time
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Locator, expect

from e2e.console.browser import MARKUP, Tab
from e2e.console.nodes import NamedMesh, ask
from e2e.support.ports import free_port
from e2e.support.processes import python
from e2e.support.waiting import wait

CLICKS_MAX = 3
# A node records only 50 new traces a second whole, so the slow calls start on a node without other traffic.
PLAYS = {"front": ["slow_dependency"], "visitors": ["rare_errors", "hot_key", "greetings", "backlog"]}
SERVICES = {"shop.Front", "shop.Checkout", "shop.Orders", "shop.Cart", "shop.Stock", "shop.Prices", "echo.Echo", "mailbox.Mailbox"}
LEVELS = 20


# --- the incidents ---


def start_shop(mesh: NamedMesh) -> str:
    """Starts all programs, and returns the address of the console."""
    url = mesh.named(["mailbox", "serve"], "post", "--console", str(free_port()))
    for role in ("front", "orders", "warehouse", "visitors"):
        command = [*python("e2e.console.troubled_shop"), role, "--data-dir", str(mesh.data_dir)]
        mesh.nodes[role] = mesh.start(role, *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    mesh.serve("echo.Echo", "greeter")

    def is_ready(node: str) -> bool:
        answer = json.loads(ask(url, {"of": {"node": node, "query": "services"}})[2])
        return {service["name"] for service in answer.get("services", []) if service["nodes"]} >= SERVICES

    wait("all services", lambda: all(map(is_ready, PLAYS)), 60)
    return url


def stage(mesh: NamedMesh) -> None:
    """Runs the incidents at the same time, and ends them. No console is open meanwhile."""
    for role, plays in PLAYS.items():
        commands = mesh.nodes[role].stdin
        assert commands
        commands.write("".join(f"{play}\n" for play in plays).encode())
        commands.flush()
    time.sleep(2)
    mesh.kill("greeter")
    for role, plays in PLAYS.items():
        output = mesh.nodes[role].stdout
        ended = {output.readline().decode().strip() for _ in plays if output}
        assert ended == set(plays), f"of {plays}, only these have ended: {ended}"
    mesh.serve("echo.Echo", "greeter")
    mesh.run("mailbox", "receive", "invoices", "--as", "invoices", "--count", "100", "--node", "post")


@pytest.fixture(scope="module", autouse=True)
def patient_expectations() -> Iterator[None]:
    expect.set_options(timeout=20_000)
    yield
    expect.set_options(timeout=None)


@pytest.fixture(scope="module")
def url(mesh: NamedMesh) -> str:
    """The address of the console, after the incidents."""
    url = start_shop(mesh)
    stage(mesh)
    return url


@pytest.fixture
def tab(browser: Browser, url: str) -> Iterator[Tab]:
    tab = Tab(browser, url)
    yield tab
    tab.close()


# --- the ways to their causes ---


class Search:
    """A way from the front page to a cause, which counts its clicks."""

    def __init__(self, tab: Tab) -> None:
        self.tab, self.clicks = tab, 0
        tab.open("mesh")

    def click(self, target: Locator) -> None:
        self.clicks += 1
        assert self.clicks <= CLICKS_MAX, "too many clicks"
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


def test_the_slow_dependency_is_named(tab: Tab) -> None:
    search = Search(tab)
    search.incident("shop.Checkout: calls were slow")
    search.trace(r"shop.Checkout/buy.*ok[12]\.\d+s")
    expect(tab.page.locator(".verdict")).to_contain_text("was spent in shop.Stock/reserve on warehouse")
    tab.says("no index for piano")
    tab.looks_right("slow-trace")
    tab.page.get_by_role("link", name="Logs of this trace").click()
    tab.page.wait_for_url("**/#/logs?trace=*")
    tab.says("placed an order for piano")


def test_each_rare_error_has_its_text(tab: Tab) -> None:
    search = Search(tab)
    search.incident(r"shop.Prices: 2 of [\d,]+ calls failed")
    for row in (500, 1500):
        tab.says(f"the checksum of row {row} is wrong")
    search.trace("row 500")
    expect(tab.page.locator(".verdict")).to_contain_text(re.compile("shop.Prices/quote on warehouse failed: .*the checksum of row 500 is wrong"))


def test_the_hot_key_is_named(tab: Tab) -> None:
    search = Search(tab)
    search.incident("flash-sale.* of shop.Cart was hot")
    tab.shows_row("Traces", {"Method": "shop.Cart/add", "Key": "flash-sale"})
    search.trace("flash-sale")
    tab.says("key flash-sale")


def test_the_crash_and_its_failed_calls_are_named(tab: Tab) -> None:
    Search(tab).incident("greeter died")
    expect(tab.page.locator("h1")).to_have_text("greeter")
    search = Search(tab)
    search.incident(r"echo.Echo: \d+ of \d+ calls failed")
    search.trace("echo.Echo/say")
    expect(tab.page.locator(".verdict")).to_contain_text(re.compile("echo.Echo/say on .* failed"))


def test_the_backlog_is_charted(tab: Tab) -> None:
    Search(tab).incident(r"invoices had a backlog of \d+ messages")
    tab.page.wait_for_url("**queue=invoices")
    wait("the backlog's chart", lambda: re.search(r"up to \d{2,} messages", tab.page.inner_text("main")))


# --- the pages on those ways ---


def test_services_point_at_what_they_call(tab: Tab) -> None:
    tab.open("mesh")
    graph = tab.page.get_by_role("group", name="Services, and the calls between them")

    def left(service: str) -> float:
        box = graph.get_by_role("link", name=f"{service}:").bounding_box()
        return box["x"] if box else 0

    assert left("node/front") < left("shop.Checkout") < left("shop.Orders") < left("shop.Stock"), "a callee is not right of its caller"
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
    assert tab.page.evaluate(cycle) == ["01", "12", "210", "012"], f"a cycle has the routes {tab.page.evaluate(cycle)}"


def test_traces_are_searched(tab: Tab) -> None:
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


def test_the_form_calls_an_entity(tab: Tab) -> None:
    call(tab, "shop.Cart", "add", {}, key=MARKUP)
    tab.says(f"key {MARKUP}")
    assert tab.figure("failed") == "0", "the call of an entity failed"


def test_a_deep_trace_with_odd_text_is_readable(tab: Tab) -> None:
    call(tab, "shop.Front", "descend", {"levels": LEVELS, "text": f"{MARKUP}\x1b[2J\u202e{'long' * 500}"})
    calls = tab.page.locator(".fall-name .call")
    expect(calls).to_have_count(LEVELS)
    lefts = calls.evaluate_all("names => names.map((name) => name.getBoundingClientRect().left)")
    assert all(outer + 8 <= inner for outer, inner in itertools.pairwise(lefts)), f"the levels start at {lefts}"
    assert calls.evaluate_all("names => names.every((name) => name.getClientRects().length === 1)"), "a name is broken"
    tab.says(MARKUP + "\\u{1b}[2J\\u{202e}long")
    expect(tab.page.locator(".fall-texts pre").first).to_contain_text("ValueError")
    tab.looks_right("deep-trace")
    tab.open("traces?method=descend")
    tab.says(MARKUP + "\\u{1b}[2J")
    tab.looks_right("odd-traces")
    tab.open("logs?level=error&text=pear")
    tab.says(MARKUP + "\\u{1b}[2J")

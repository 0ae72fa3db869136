"""Tests the console's views of services and of the policy in a real browser.

The tests share one mesh, and later ones count on the nodes that earlier ones have started.
"""

import json
import subprocess
from collections.abc import Iterator
from functools import partial

import pytest
from playwright.sync_api import Browser, Locator, expect

from e2e.console.browser import MARKUP, Tab
from e2e.console.nodes import NamedMesh, ask
from e2e.support.ports import free_port
from e2e.support.waiting import wait


@pytest.fixture(scope="module", autouse=True)
def patient_expectations() -> Iterator[None]:
    expect.set_options(timeout=30_000)
    yield
    expect.set_options(timeout=None)


@pytest.fixture(scope="module")
def url(mesh: NamedMesh) -> str:
    return mesh.serve("clock.Clock", "asked", "--console", str(free_port()), "--console-deletes")


def call(url: str, service: str, method: str, **arguments: object) -> None:
    answer = ask(url, {"call": {"service": service, "method": method, "arguments": arguments, "timeout_ms": 5000}})[2]
    assert "value" in json.loads(answer), f"{service}/{method}: {answer}"


def open_tab(browser: Browser, url: str, title: str) -> Tab:
    """Opens a page from the menu, once a service offers it."""
    tab = Tab(browser, url)
    tab.open("events")
    tab.page.locator("nav").get_by_role("link", name=title).click()
    return tab


def follow(tab: Tab, link: str) -> None:
    """Opens a link, and reloads: the URL alone must lead to the view."""
    tab.page.locator("main").get_by_role("link", name=link, exact=True).first.click()
    tab.page.reload()
    tab.page.mouse.move(2, 2)


def press(tab: Tab, label: str, confirms: bool | None = None) -> None:
    if confirms is not None:
        tab.page.once("dialog", lambda dialog: dialog.accept() if confirms else dialog.dismiss())
    tab.page.get_by_role("button", name=label, exact=True).last.click()


def enter(tab: Tab, label: str, text: str) -> None:
    tab.page.get_by_label(label, exact=True).fill(text)
    tab.page.get_by_label(label, exact=True).press("Enter")


def column(tab: Tab, table: str, label: str) -> Locator:
    return tab.page.get_by_role("table", name=table, exact=True).locator(f"td[data-label='{label}']")


def start_program(mesh: NamedMesh, path: str, name: str) -> None:
    mesh.nodes[name] = mesh.spawn("--name", name, program=path)


def test_a_users_service_has_its_page(browser: Browser, mesh: NamedMesh, url: str) -> None:
    for name in ("north", "south"):
        start_program(mesh, "examples/pantry", name)
    tab = open_tab(browser, url, "Pantry")
    tab.page.get_by_label("Instance").select_option("south")
    tab.page.wait_for_url("**/#/inspect/shop.Pantry?node=south")
    count = tab.page.get_by_role("row").filter(has_text="tea").get_by_label("count")
    count.fill("-1")
    tab.says("shop.Pantry on south: tea is sold out")
    press(tab, "Restock")
    tab.says("Restock: failed")
    count.fill("2000")
    # A refresh must keep what the operator has typed.
    tab.page.wait_for_timeout(1500)
    tab.page.keyboard.press("Enter")
    tab.shows_row("Articles", {"Article": "tea", "Count": "2,000"})
    tab.looks_right("pantry")
    tab.page.get_by_label("Instance").select_option("north")
    tab.shows_row("Articles", {"Article": "tea", "Count": "0"})
    expect(tab.page.locator("#findings")).not_to_contain_text("on south")
    mesh.stop("north")
    expect(tab.page.get_by_role("alert")).to_contain_text("north")
    expect(tab.page.get_by_role("button", name="Restock")).to_have_count(0)
    mesh.stop("south")
    tab.close()


def test_says_why_a_page_is_empty(browser: Browser, mesh: NamedMesh, url: str) -> None:
    """First no node serves the services; then one does, but its rules deny the console access."""
    tab = Tab(browser, url)
    tab.open("mailboxes")
    tab.says("No running service offers this page.")
    rules = mesh.file("rules.toml", '[[allow]]\ncallers = ["node/*"]\ncalls = ["*"]\n[[allow]]\ncallers = ["*"]\ncalls = ["topics.Inspect/*"]\n')
    mesh.named(["mailbox", "serve"], "strict", "--authorize", rules)
    for route, denied in (("mailboxes", "mailbox.Inspect/inspect"), ("topics", "topics.Topics/overview")):
        tab.open(route)
        expect(tab.page.get_by_role("alert")).to_contain_text(denied)
        assert not tab.page.locator("main .figure:visible, main form:visible").count(), f"{route} shows what it does not know"
    tab.looks_right("topics-refused")
    mesh.stop("strict")
    tab.says("No running node offers views")
    tab.close()


def test_mailboxes_open(browser: Browser, mesh: NamedMesh, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("mailboxes")
    mesh.named(["mailbox", "serve"], "post", "--dead-max", "1", "--trust-console", "node/asked")
    tab.says("No mailbox has messages")
    for mailbox in ("billing", "billing", "billing", "shipping"):
        mesh.run("mailbox", "send", mailbox, MARKUP)
    mesh.run("mailbox", "fetch", "billing", "--as", "billing", "--max", "1", "--then", "reject")
    billing = {"Mailbox": "billing", "Node": "post", "Messages": "2", "Dead letters": "1"}
    age = tab.shows_row("Mailboxes", billing)["Oldest"]
    wait("an age that grows", lambda: tab.shows_row("Mailboxes", billing)["Oldest"] != age)
    tab.shows_row("Mailboxes", {"Mailbox": "shipping", "Messages": "1", "Dead letters": "0"})
    assert (tab.figure("messages"), tab.figure("dead letters")) == ("3", "1"), "the figures are not the sums of the rows"
    assert not tab.page.get_by_role("alert").count(), "an alarm without a cause"

    def flows(label: str, *command: str) -> bool:
        mesh.run("mailbox", "send", "shipping", "parcel")
        if command:
            mesh.run("mailbox", *command)
        assert command or tab.figure("acknowledged per second") == "0", "messages that wait count as acknowledged"
        return tab.rate(label) > 0

    wait("a rate of sends", partial(flows, "sent per second"))
    wait("a rate of acknowledgements", partial(flows, "acknowledged per second", "fetch", "shipping", "--as", "shipping"))
    mesh.run("mailbox", "fetch", "billing", "--as", "billing", "--max", "1", "--then", "reject")
    tab.says("billing.dead is full")
    tab.looks_right("mailboxes-in-use")
    enter(tab, "Search", "bill")
    expect(column(tab, "Mailboxes", "Mailbox")).to_have_text(["billing"])
    follow(tab, "billing")
    letter = tab.shows_row("Dead letters", {"Payload": MARKUP})
    tab.looks_right("dead-letters")
    assert letter["Id"] in mesh.run("inspect", "mailboxes", "billing", "--as", "billing"), "the terminal shows another view"
    follow(tab, letter["Id"])
    expect(tab.page.locator("pre")).to_have_text(MARKUP)
    tab.looks_right("dead-letter")
    press(tab, "Retry", confirms=True)
    tab.says("Requeued 1 dead letter")
    tab.close()


def test_topics_reach_the_terminal_and_back(browser: Browser, mesh: NamedMesh, url: str) -> None:
    """Two nodes serve topics, so a page that subscribed at both would show each message twice."""
    mesh.named(["topic", "serve"], "hub")
    tab = Tab(browser, url)
    tab.open("topics")
    tab.says("on 2 nodes")
    topic, payload = (tab.page.get_by_label(label, exact=True) for label in ("topic", "payload"))
    enter(tab, "topic", "orders.*")
    tab.says("Publish: failed")
    enter(tab, "Subscribe to", "orders..")
    expect(tab.page.get_by_role("alert")).to_contain_text("orders..")
    tab.page.go_back()

    command = mesh.command("topic", "sub", "orders.>", "--count", "1")
    terminal = mesh.nodes["terminal"] = mesh.start("terminal", *command, stdout=subprocess.PIPE)
    tab.shows_row("Subscribers", {"Filter": "orders.>", "When slow": "drop oldest", "Dropped": "0"})
    assert terminal.stdout and b"subscribed" in terminal.stdout.readline(), "the terminal has not subscribed"
    topic.fill(f"orders.{MARKUP}")
    payload.fill('a "pear"\nfor Zoë')
    tab.page.get_by_label("retain").check()
    tab.page.get_by_role("button", name="Publish", exact=True).click()
    tab.says("to 1 subscriber on 1 node")
    terminal.wait(30)
    heard = json.loads(terminal.stdout.readline() if terminal.stdout else "")["message"]
    assert (heard["topic"], heard["payload"]) == (f"orders.{MARKUP}", {"text": 'a "pear"\nfor Zoë'}), f"the terminal got {heard}"
    tab.shows_row("Publishers", {"Topic": f"orders.{MARKUP}", "Publisher": heard["publisher"], "Published": "1", "Last value": "kept"})

    tab.looks_right("topics-in-use")
    enter(tab, "Subscribe to", "stock.*")
    tab.page.mouse.move(2, 2)
    tab.says("Subscribed to stock.*")
    payloads = column(tab, "Messages", "Payload")
    sent = ["Subscribed to stock.*"]
    for number in range(4):
        sent.insert(0, f"{MARKUP} {number}")
        mesh.run("topic", "pub", "stock.pears", sent[0], "--header", f"shop={MARKUP}")
        tab.says(sent[0])
    assert payloads.all_inner_texts() == sent, f"not each once, the newest first: {payloads.all_inner_texts()}"
    tab.says(f"shop: {MARKUP}")
    mesh.run("topic", "pub", "stock.pears", MARKUP + "x" * 300)
    tab.says("x" * 300)
    tab.looks_right("topic-messages")

    # A hidden page does not poll, and the node buffers 100 messages for it.
    turn = "(value) => { Object.defineProperty(document, 'hidden', { value, configurable: true }); document.dispatchEvent(new Event('visibilitychange')); }"
    tab.page.evaluate(turn, True)
    for _ in range(150):
        call(url, "topics.Topics", "publish", topic="stock.plums", payload={"base64": "/wA="}, headers=None, retain=None)
    tab.page.evaluate(turn, False)
    tab.says("/wA=")
    shown = payloads.all_inner_texts()
    while tab.page.get_by_role("button", name="Next page").is_enabled():
        press(tab, "Next page")
        tab.page.reload()
        shown += wait("a page", payloads.all_inner_texts)
    missed = sum(int(text.split()[1]) for text in shown if text.startswith("Missed "))
    assert missed > 0 and missed + sum("/wA=" in text for text in shown) == 150, f"not each message is shown or counted: {shown}"
    tab.open("topics")
    wait("the end of the subscription", lambda: (tab.figure("subscribers"), tab.figure("dropped")) == ("0", str(missed)))
    tab.close()


def test_entities_open(browser: Browser, mesh: NamedMesh, url: str) -> None:
    start_program(mesh, "durable-node", "bank")
    key = f"{MARKUP}/?a=%2F# ü"
    for method, arguments in (("add_and_remind", {}), ("leave_work", {"text": MARKUP})):
        mesh.run("call", f"test.Counter/{method}", json.dumps(arguments), "--by-key", key, "--node", "asked")
    keys = [f"k{number:02}" for number in range(70)]
    for other in keys:
        ask(url, {"call": {"service": "test.Counter", "method": "add", "arguments": {}, "timeout_ms": 9000, "poll": other}})
    tab = open_tab(browser, url, "State")
    tab.says("test.Counter")
    tab.looks_right("state")
    follow(tab, "test.Counter")
    tab.says("state-test.Counter.db")
    press(tab, "Next page")
    tab.page.reload()
    expect(column(tab, "Entities", "Key")).to_have_text(keys[49:])
    tab.looks_right("entities")
    tab.page.go_back()
    expect(column(tab, "Entities", "Key")).to_have_count(50)
    press(tab, "Next page")
    enter(tab, "Search", "k1")
    expect(column(tab, "Entities", "Key")).to_have_text(keys[10:20])

    enter(tab, "Open the entity with the key", key)
    tab.page.reload()
    expect(tab.page.locator("pre")).to_have_text("1")
    tab.shows_row("Reminders", {"Name": "later"})
    assert "test.Absent" in tab.shows_row("Outbox", {"Arguments": "[7]"})["Call"], "the call has no receiver"
    press(tab, "Next page")
    tab.shows_row("Rows", {"Id": "69", "Content": MARKUP})
    tab.looks_right("entity")
    enter(tab, "Search", "42")
    expect(column(tab, "Rows", "Id")).to_have_text(["42"])
    enter(tab, "Search", "")
    tab.shows_row("Rows", {"Id": "10"})
    press(tab, "Delete", confirms=False)
    press(tab, "Drop", confirms=True)
    expect(column(tab, "Outbox", "Id")).to_have_count(0)
    assert json.loads(mesh.run("state", "show", "test.Counter", key))["outbox"] == [], "the call is still stored"
    press(tab, "Delete", confirms=True)
    expect(tab.page.get_by_role("alert")).to_contain_text("no entity")
    tab.close()


def test_a_run_has_a_timeline(browser: Browser, mesh: NamedMesh, url: str) -> None:
    start_program(mesh, "examples/orders", "orders")
    tab = open_tab(browser, url, "Workflows")
    follow(tab, "orders.Order")
    order = json.dumps({"input": {"articles": ["desk", "lamp"], "cents": 25000, "city": "Atlantis"}})
    for run in (MARKUP, "disputed-17"):
        mesh.run("call", "orders.Order/start", order, "--by-key", run)
    follow(tab, "disputed-17")
    tab.page.get_by_label("name", exact=True).fill("approved")
    enter(tab, "value", "true")
    tab.says("Signal: done")
    tab.page.reload()
    # The payment succeeds at its second attempt. Then shipping fails, and so does the refund.
    expect(tab.page.locator("main .facts")).to_contain_text("blocked")
    tab.shows_row("Timeline", {"Operation": "call reserve", "Branch": "0.1"})
    tab.shows_row("Timeline", {"Operation": "step charge", "Failures": "1"})
    bars = "rows => Object.fromEntries(rows.map((row) => [row.cells[2].textContent, row.querySelector('line')?.getBoundingClientRect().toJSON()]))"
    drawn = tab.page.get_by_role("table", name="Timeline").locator("tbody tr").evaluate_all(bars)
    assert drawn["call reserve"]["x"] < drawn["step charge"]["x"] < drawn["call ship"]["x"], f"the bars are out of order: {drawn}"
    tab.looks_right("workflow")
    tab.says("orders.Order has 1 blocked run")
    press(tab, "Retry")
    tab.says("Retry: done")
    press(tab, "Terminate", confirms=True)
    expect(tab.page.locator("main .facts")).to_contain_text("terminated")

    follow(tab, "orders.Order")
    tab.shows_row("Runs", {"Id": MARKUP, "Status": "waiting"})
    tab.looks_right("workflows")
    follow(tab, MARKUP)
    press(tab, "Cancel", confirms=True)
    expect(tab.page.locator("main .facts")).to_contain_text("ended")
    tab.open("inspect/state.orders.Order")
    enter(tab, "Find entities by status", "cancelled")
    expect(column(tab, "Entities", "Key")).to_have_text([MARKUP])
    tab.looks_right("found")
    mesh.stop("orders")
    tab.close()


def test_maps_and_rooms_open(browser: Browser, mesh: NamedMesh, url: str) -> None:
    mesh.named(["map", "serve"], "replicas", "--write", "*=*")
    mesh.run("map", "set", "<b>flags</b>", MARKUP, '{"limit":18446744073709551615}')
    join = json.dumps({"name": "lobby", "holder": "0123456789abcdef", "key": MARKUP, "value": MARKUP})
    renew = ["sh", "-c", 'while echo "$0"; do sleep 1; done', json.dumps({"value": MARKUP})]
    renewals = mesh.nodes["renewals"] = mesh.start("renewals", *renew, stdout=subprocess.PIPE)
    assert renewals.stdout
    for name, command in (("watch", ["map", "watch", "<b>flags</b>"]), ("member", ["call", "replica.Presence/join", join])):
        line = [str(mesh.qmesh), *command, "--node", "replicas", "--data-dir", str(mesh.data_dir)]
        mesh.nodes[name] = mesh.start(name, *line, stdin=renewals.stdout.fileno())
    tab = open_tab(browser, url, "Replicas")
    wait("the watch", lambda: tab.figure("watches") == "1")
    tab.says("lobby")
    tab.looks_right("replicas-in-use")
    follow(tab, "lobby")
    tab.shows_row("Members", {"Key": MARKUP})
    tab.looks_right("room")
    tab.page.go_back()
    follow(tab, "Stored maps")
    follow(tab, "<b>flags</b>")
    tab.shows_row("Values", {"Key": MARKUP})
    tab.looks_right("map")
    follow(tab, MARKUP)
    tab.says('"limit": 18446744073709551615')
    # With rights by name, the State page must not show the same values.
    tab.open("inspect/state.replica.MapOwner")
    expect(tab.page.get_by_role("alert")).to_contain_text("may not call")
    mesh.stop("member")
    tab.close()


def test_internal_services_are_folded(browser: Browser, mesh: NamedMesh, url: str) -> None:
    mesh.named(["topic", "serve"], "folded")
    tab = Tab(browser, url)
    tab.open("services")
    names = column(tab, "Services", "Service")
    internal = names.filter(has_text="mailbox.Backup")
    unfold = tab.page.get_by_role("button", name="internal services")
    expect(unfold).to_contain_text("Show")
    expect(internal).to_have_count(0)
    unfolded = names.all_inner_texts()
    tab.looks_right("services-folded")
    unfold.click()
    expect(internal).to_have_count(1)
    assert names.first.inner_text() == unfolded[0], "the application is not first"
    unfold.click()
    tab.page.get_by_placeholder("Filter by name or node").fill("backup")
    expect(internal).to_have_count(1)

    tab.open("actors/folded")
    actor = column(tab, "Actors", "Actor").filter(has_text="service/topics.Inspect")
    unfold = tab.page.get_by_role("button", name="Children of internal services")
    expect(unfold).to_be_visible()
    expect(actor).to_have_count(0)
    unfold.click()
    expect(actor).to_have_count(1)
    tab.close()


def test_a_canary_is_charted(browser: Browser, mesh: NamedMesh, url: str) -> None:
    tab = Tab(browser, url)
    tab.open("policy")
    tab.says("No policy file is in force.")
    for name in ("old", "new"):
        mesh.serve("echo.Echo", name, "--service-version", name)
    mesh.named(["load", "echo.Echo", "--rate", "50"], "load")
    file = mesh.file("policy.toml", '# <b>text</b>\n[service."echo.Echo"]\ncanary = { version = "new", steps = [50] }\n')
    mesh.run("policy", "apply", file, "--node", "asked")
    tab.says("# <b>text</b>")
    tab.says("Canary new of echo.Echo")
    wait("two lines in each chart", lambda: tab.page.locator('.plot path[d*="L"]').count() == 4)
    tab.looks_right("policy-in-use")
    tab.close()

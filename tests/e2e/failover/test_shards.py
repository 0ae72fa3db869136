"""What covers all shards, and what goes on without one."""

import json
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from e2e.failover.application import BANKS, CONSOLE, NODES, Application
from e2e.failover.servers import Server, two_servers, url
from e2e.support.hosts import wait
from e2e.support.processes import run

pytestmark = pytest.mark.isolated

KEYS = [f"key-{number:02}" for number in range(24)]
MAILBOXES = [f"letters-{number}" for number in range(8)]
# Longer than a node waits for a silent server.
FREEZE_SECONDS = 15


def book(application: Application, keys: list[str]) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: application.call("book", key, cents=1), keys))


def fill(application: Application) -> None:
    book(application, KEYS)
    for name in MAILBOXES:
        application.host.run(f"qmesh mailbox send {name} hello")
        application.host.run(f"qmesh map set {name} greeting 1")


def console_page(application: Application) -> Any:
    """The view that the console shows for the accounts."""
    call = {"node": BANKS[0], "service": "state.bank.Account", "method": "inspect", "arguments": {"request": {"path": [], "search": "", "after": {}}}}
    query = json.dumps({"call_each": {"timeout_ms": 5000, "calls": [call]}})
    (reply,) = json.loads(run(*application.host.command(f"curl --silent --noproxy * http://{CONSOLE}/api/ask --json"), query))["each"]
    return reply["value"]


def check_contents(application: Application) -> None:
    ask = application.host.ask
    assert [entity["key"] for entity in application.entities("bank.Account")] == KEYS
    assert [entity["key"] for entity in ask(f"state list bank.Account --after {KEYS[4]} --limit 7")] == KEYS[5:12]
    assert ask("state find bank.Account branch main") == KEYS
    assert re.findall(r'"text": "((?:key|later)-\d+)"', json.dumps(console_page(application)["tables"])) == KEYS
    assert application.messages() == dict.fromkeys(MAILBOXES, 1)
    assert [ask(f"map list {name}")[0]["value"] for name in MAILBOXES] == [1] * len(MAILBOXES)
    assert all(application.call("statement", key) == {"cents": 1, "bookings": 1} for key in KEYS[::4])


def check_spread(shards: list[tuple[Server, str]]) -> None:
    """Each key and each mailbox is in exactly one shard, and no shard is idle."""
    keys = [server.keys(database) for server, database in shards]
    assert all(keys) and sorted(key for part in keys for key in part) == KEYS
    mailboxes = [server.sql("SELECT name FROM qmesh_mailboxes WHERE name LIKE 'letters-%'", database) for server, database in shards]
    assert sorted(name for part in mailboxes for name in part) == MAILBOXES and MAILBOXES not in map(sorted, mailboxes)


def test_lists_indexes_exports_and_backups_cover_all_shards() -> None:
    first, second = two_servers()
    application = Application()
    application.start(url(first, second))
    fill(application)
    check_spread([(first, "shop_0"), (first, "shop_1"), (second, "shop_2"), (second, "shop_3")])
    check_contents(application)

    application.host.run("qmesh state export bank.Account accounts.jsonl")
    book(application, [*KEYS[::4], *(f"later-{number}" for number in range(8))])
    application.host.run("qmesh state import bank.Account accounts.jsonl --replace")
    check_contents(application)

    databases = [f"three_{shard}" for shard in range(3)]
    second.add(*databases)
    application.change_store(url(second, database="three_{shard}", shards=3))
    check_spread([(second, database) for database in databases])
    check_contents(application)


@pytest.mark.long
def test_an_unsharded_store_stays_as_it_is_and_can_be_restored_into_shards() -> None:
    server = Server(1).create("plain", "shop_0", "shop_1")
    application = Application()
    application.start(url(server, database="plain", shards=None))
    fill(application)
    formats = "SELECT format FROM qmesh_stores UNION SELECT version FROM qmesh_format"
    assert server.sql(formats, "plain") == ["1"]
    assert server.sql("SELECT to_regclass('qmesh_shard') IS NULL", "plain") == ["t"]

    application.change_store(url(server, shards=2))
    check_spread([(server, "shop_0"), (server, "shop_1")])
    check_contents(application)
    assert server.sql(formats, "shop_0") == server.sql(formats, "shop_1") == ["2"]
    assert server.sql(formats, "plain") == ["1"] and server.keys("plain") == KEYS


@pytest.mark.parametrize("shard", [0, 2])
def test_the_other_server_answers_while_one_is_frozen(shard: int) -> None:
    first, second = two_servers()
    frozen, other, others_shard = (first, second, 2) if shard == 0 else (second, first, 0)
    application = Application()
    application.start(url(first, second))
    book(application, KEYS)
    stalled = frozen.keys(f"shop_{shard}")[0]
    payer, payee = (other.keys(f"shop_{number}")[0] for number in (others_shard, others_shard + 1))
    nodes = application.node_processes()

    frozen.host.signal_all(signal.SIGSTOP)
    began = time.monotonic()
    application.call("transfer", payer, payee=stalled, cents=100)
    with ThreadPoolExecutor(5) as pool:
        lines = ("state list bank.Account", "state find bank.Account branch main", "backup partial bank.Account")
        incomplete = [pool.submit(application.attempt, line) for line in lines]
        page = pool.submit(console_page, application)
        waiting = pool.submit(application.attempt, f'call bank.Account/book {{"cents":0}} --by-key {stalled} --idempotency-key once')
        transfers = 0
        while time.monotonic() < began + FREEZE_SECONDS or not all(command.done() for command in incomplete):
            application.call("transfer", payer, payee=payee, cents=1)
            transfers += 1
            assert all(map(application.is_ready, BANKS)), application.findings()
            time.sleep(0.5)
        wait("the outbox delivers", lambda: application.call("statement", payee)["cents"] == 1 + transfers, seconds=5)
        assert all(command.result().returncode != 0 for command in (*incomplete, waiting))
        assert page.result()["tables"] == [] and "The store fails" in page.result()["notes"][0]["text"]
    findings = application.findings()
    assert "state_store_failing" in findings and re.search(f"shard [{shard}{shard + 1}] has not answered", findings), findings

    frozen.host.signal_all(signal.SIGCONT)
    wait("the outbox reaches the thawed shard", lambda: "101" in application.attempt(f"call bank.Account/statement --by-key {stalled}").stdout)
    assert application.call("statement", payer)["cents"] == 1 - 100 - transfers
    wait("all nodes are ready", lambda: all(map(application.is_ready, NODES)))
    assert application.node_processes() == nodes

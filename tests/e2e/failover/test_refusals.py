"""Databases that are not the shards of the URL. Both a durable service and the mailboxes must refuse them, and change nothing."""

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from e2e.failover.application import Application
from e2e.failover.servers import PROGRAMS, Server, block, url
from e2e.support.hosts import wait
from e2e.support.paths import ROOT
from e2e.support.processes import run

pytestmark = pytest.mark.isolated

NAMES = ("bank-1", "post")
KEYS = [f"key-{number}" for number in range(8)]
# Two advances of the generations, of which the second records the first in the other shards.
HEARTBEATS_SECONDS = 5


def use(application: Application, store: str, bookings: int = 1) -> None:
    """Books each account, and sends a message. `bookings` counts the uses of this store."""
    application.start(store, names=NAMES)
    for key in KEYS:
        application.call("book", key, cents=1)
        assert application.call("statement", key)["bookings"] == bookings
    application.host.run("qmesh mailbox send letters hello")
    assert application.messages() == {"letters": bookings}


def refused(application: Application, store: str, why: str) -> str:
    """Starts nodes that remember no store, so only the databases can tell. Returns the log of the bank."""
    application.forget_stores()
    starts = {name: len(application.log(name)) for name in NAMES}
    for name in NAMES:
        application.launch(name, store)
    wait(f"the nodes say `{why}`", lambda: all(why in application.log(name)[starts[name] :] for name in NAMES), seconds=20)
    assert not any(map(application.is_ready, NAMES))
    application.kill_all()
    return application.log(NAMES[0])[starts[NAMES[0]] :]


@contextmanager
def swapped(server: Server, one: str, other: str) -> Iterator[None]:
    swap = "; ".join(f"ALTER DATABASE {old} RENAME TO {new}" for old, new in ((one, "aside"), (other, one), ("aside", other)))
    server.sql(swap)
    yield
    server.sql(swap)


def test_wrong_urls_and_databases_are_refused() -> None:
    server = Server(1).create("shop_0", "shop_1", "shop_2", "shop_3", "other_0", "other_1", "other_2", "plain", "empty", "new_0", "new_1")
    application, shards = Application(), url(server, shards=3)
    for store in (shards, url(server, database="other_{shard}", shards=3), url(server, database="plain", shards=None)):
        use(application, store)
        application.stop()
        application.forget_stores()

    refused(application, url(server, shards=None), "add the number of shards")
    refused(application, url(server, database="plain"), "put {shard} into")
    refused(application, url(server, shards=1), "from 2 to 256")
    refused(application, url(server, shards=257), "from 2 to 256")
    refused(application, url(server, shards=2), "one of 3 shards, but the URL has shards=2")
    refused(application, url(server, shards=4), "one of 3 shards, but the URL has shards=4")
    refused(application, url(server, database="shop_1", shards=None), "is shard 1 of 3")
    for one, other, why in (
        ("shop_1", "shop_2", "the shards are swapped"),
        ("shop_1", "other_1", "another set of shards"),
        ("shop_0", "empty", "the database is empty"),
        ("shop_2", "empty", "the database is empty"),
    ):
        with swapped(server, one, other):
            refused(application, shards, why)
    with swapped(server, "new_0", "plain"):
        refused(application, url(server, database="new_{shard}", shards=2), "a store without shards")

    for database in ("shop_3", "empty", "new_1", "plain"):
        assert server.sql("SELECT to_regclass('qmesh_shard') IS NULL", database) == ["t"], database
    application.forget_stores()
    use(application, shards, bookings=2)


def test_a_fork_and_an_older_copy_are_refused() -> None:
    first, second = Server(1).create("shop_0", "shop_1"), Server(2).create()
    application, shards = Application(), url(first, second, shards=2)
    use(application, shards)
    run(f"{PROGRAMS}/pg_dump", "-h", str(first.data.parent), "-U", "postgres", "--create", "-f", "shard.sql", "shop_1")
    time.sleep(HEARTBEATS_SECONDS)
    application.stop()

    run(f"{PROGRAMS}/psql", "-h", str(second.data.parent), "-U", "postgres", "-f", "shard.sql")
    refused(application, shards, "the shard is forked")

    first.sql("DROP DATABASE shop_1 WITH (FORCE)")
    log = refused(application, shards, "an older copy")
    second.sql(re.findall(r"`(UPDATE qmesh_shard .*?)`", log)[0], "shop_1")
    use(application, shards, bookings=2)


@pytest.mark.long
def test_a_role_without_create_can_use_the_documented_tables() -> None:
    server = Server(1).create()
    tables = block("postgres.md", "-- Mailboxes") + (ROOT / "services/store/src/postgres/state/terms.sql").read_text()
    for database in ("shop_0", "shop_1"):
        server.sql(f"CREATE DATABASE {database}")
        server.sql(f"{tables}; GRANT SELECT, INSERT, UPDATE, DELETE ON qmesh_terms TO mail; {block('shards.md', 'CREATE TABLE')}", database)
    use(Application(), url(server, shards=2))


def test_nodes_that_start_together_create_the_shards_once() -> None:
    server, application = Server(1).create(), Application()
    for attempt in range(4):
        server.add(*(f"new{attempt}_{shard}" for shard in range(3)))
        application.start(url(server, database=f"new{attempt}_{{shard}}", shards=3), names=("post-1", "post-2", "post-3"))
        application.kill_all()
        application.forget_stores()


def test_a_refused_import_leaves_the_service_running() -> None:
    application = Application()
    use(application, url(Server(1).create("shop_0", "shop_1"), shards=2))
    application.host.run("qmesh state export bank.Account accounts.jsonl")
    # The invalid line arrives while the import has paused the service.
    command = "(head -n 1 accounts.jsonl; sleep 3; echo cut) | qmesh state import bank.Account - --replace"
    assert application.spawn("import", "sh", "-c", command).wait() == 2, application.log("import")
    wait("the service resumes", lambda: application.attempt(f"call bank.Account/statement --by-key {KEYS[0]}").returncode == 0, seconds=10)

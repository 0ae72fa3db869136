"""The bank under load on four shards, through kills and moves. `tests/long shards` runs this."""

import shutil
import subprocess
import time

import pytest

from e2e.failover.application import NODES, Application, Load
from e2e.failover.servers import DATA, PROGRAMS, Server, two_servers, url
from e2e.support.paths import ROOT
from e2e.support.processes import attempt, run

pytestmark = pytest.mark.isolated

# Stands in for psql, and kills the script after each statement that it has not seen before. Positions in the log do not count.
INTERRUPTER = f"""#!/bin/bash
{PROGRAMS}/psql "$@" || exit
statement=$(tr -d '\\n' <<<"$*" | sed -E "s/'[0-9A-F]+\\/[0-9A-F]+'//")
grep -qxF -- "$statement" /mnt/seen && exit
echo "$statement" >>/mnt/seen
kill -KILL 0
"""


def move(old: Server, new: Server, *databases: str, environment: tuple[str, ...] = ()) -> subprocess.CompletedProcess[str]:
    # The user `postgres` may be unable to read the checkout.
    shutil.copy(ROOT / "examples/deploy/move-shards.sh", new.data.parent)
    script = ["setsid", "--wait", "./move-shards.sh", f"host={old.host.ip} user=postgres", DATA, *databases]
    return attempt(*new.command("env", "PGPASSWORD=change me", *environment, *script))


def interrupting(new: Server) -> tuple[str, ...]:
    psql = new.data.parent / "psql"
    psql.write_text(INTERRUPTER)
    psql.chmod(0o755)
    run(*new.command("touch", "seen"))
    return (f"PATH=/mnt:{PROGRAMS}:/usr/bin",)


def is_writable(server: Server, database: str) -> bool:
    """Whether a node could write there."""
    connection = f"host={server.host.ip} user=mail dbname={database} password='change me' target_session_attrs=read-write"
    return attempt(f"{PROGRAMS}/psql", connection, "-c", "").returncode == 0


def test_the_load_stays_exact_through_kills_and_a_move() -> None:
    (first, second), third = two_servers(), Server(3)
    application, shards = Application(), url(first, second, third)
    application.start(shards)
    load = Load(application)

    for server, node in ((first, "bank-1"), (second, "post")):
        server.crash()
        load.await_progress()
        application.kill(node)
        application.start(shards, names=(node,))
        load.await_progress()

    nodes, began = application.node_processes(), time.monotonic()
    moved = move(first, third, "shop_0")
    assert moved.returncode == 0, moved.stderr
    load.await_progress()
    print(f"the longest pause of a caller during the move was {load.longest_pause(began):.1f} s")
    assert [server.databases() for server in (first, second, third)] == [["shop_1"], ["shop_2", "shop_3"], ["shop_0"]]
    assert application.node_processes() == nodes

    third.crash()
    load.await_progress()
    application.kill("bank-2")
    application.start(shards, names=("bank-2",))
    load.await_progress()
    load.finish()
    load.audit()
    assert all(map(application.is_ready, NODES))


def test_a_move_is_safe_to_repeat_after_an_interruption_at_any_statement() -> None:
    databases = [f"shop_{shard}" for shard in range(4)]
    old, new = Server(1).create(*databases), Server(2)
    application = Application()
    # The new server is first, so nodes would prefer any copy that it offered.
    application.start(url(new, old))
    load, nodes, environment = Load(application), application.node_processes(), interrupting(new)

    interruptions = 0
    while (moved := move(old, new, "shop_2", "shop_3", environment=environment)).returncode != 0:
        interruptions += 1
        assert "move-shards:" not in moved.stderr and interruptions < 50, moved.stderr
        assert not any(is_writable(old, database) and is_writable(new, database) for database in databases)
    print(f"the move was interrupted {interruptions} times")
    assert interruptions > 20
    assert "already complete" in move(old, new, "shop_2", "shop_3").stdout

    assert (old.databases(), new.databases()) == (databases[:2], databases[2:])
    load.await_progress()
    load.finish()
    load.audit()
    assert application.node_processes() == nodes


def test_a_move_that_could_lose_data_is_refused() -> None:
    old, new = Server(1).create("shop_0", "shop_1"), Server(2)
    assert "lacks one of shop_9" in move(old, new, "shop_9").stderr

    new.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
    new.sql("SELECT pg_reload_conf()")
    assert "would wait forever" in move(old, new, "shop_1").stderr
    new.sql("ALTER SYSTEM RESET synchronous_standby_names")
    new.sql("SELECT pg_reload_conf(), pg_wal_replay_pause()")
    old.sql("CREATE TABLE later ()", "shop_1")
    assert "still behind" in move(old, new, "shop_1", environment=("WAIT_SECONDS=1",)).stderr
    assert is_writable(old, "shop_1")

    new.sql("SELECT pg_promote()")
    assert "not a standby" in move(old, new, "shop_1").stderr
    assert "not a copy" in move(Server(3).create("shop_1"), new, "shop_1").stderr
    assert old.databases() == new.databases() == ["shop_0", "shop_1"]

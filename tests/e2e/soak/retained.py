"""Checks what the nodes retain: their logs, and the history of calls."""

import itertools
import json
import time

from e2e.soak.cluster import BANK_HOSTS, Cluster
from e2e.support.waiting import wait_for_value

ROUNDS = itertools.count(1)
# With 3.5 kB each, these are more than the 6 MiB that a node retains.
FILLER_LINES = 2000
BUSY_SERVICES = {"echo.Echo", "soak.Account", "soak.Pay", "test.Counter", "web"}
RECENT_SECONDS = 30
# After a fault, a node may need this long to be reachable again.
PATIENCE = 60


def logs(cluster: Cluster) -> None:
    """Overfills the banks' logs. They must drop the oldest filler, and keep the newest and a rare record."""
    label = str(next(ROUNDS))
    for host in BANK_HOSTS:
        check_log(cluster, host, label)
    wait_for_value(
        "every node answers with its log",
        lambda: cluster.attempt("logs --since 1m"),
        lambda done: done.returncode == 0 and "no logs of" not in done.stderr,
        seconds=PATIENCE,
        interval=1,
    )


def check_log(cluster: Cluster, host: str, label: str) -> None:
    node = f"bank-{host}"
    arguments = json.dumps({"label": label, "lines": FILLER_LINES}, separators=(",", ":"))
    cluster.hosts["a"].run(f"qmesh call soak.Diary{host.upper()}/write {arguments} --timeout 60s")

    def search(text: str) -> str:
        return cluster.hosts["a"].run(f"qmesh logs {text} --of {node} --since 2m -o json")

    newest = f"filler-{label}.{FILLER_LINES - 1}."
    wait_for_value(f"{node} has its newest record", lambda: search(newest), interval=1)
    assert search(f"rare-{label}."), f"the filler has displaced a rare record of {node}"
    assert not search(f"filler-{label}.0."), f"{node} retains more than its limit"


def history(cluster: Cluster) -> None:
    def missing() -> list[str]:
        found = cluster.hosts["a"].ask("history --since 2m")
        since_ms = (time.time() - RECENT_SECONDS) * 1000
        recent = {
            row["name"]
            for row in found["rows"]
            if any(point["calls"] and point["unix_ms"] > since_ms for point in row["points"])
        }
        return [*found["silent"], *(BUSY_SERVICES - recent)]

    what = "the history has every node, and recent calls of the busy services"
    wait_for_value(what, missing, lambda names: not names, seconds=PATIENCE, interval=1)

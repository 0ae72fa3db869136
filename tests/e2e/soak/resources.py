"""Samples what the processes, the data directories and the database hold."""

import contextlib
import os
import re
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path

from e2e.soak import heap
from e2e.soak.cluster import RETENTION_MINUTES, Cluster, sql
from e2e.soak.ledger import record
from e2e.soak.shards import DATABASES
from e2e.support.hosts import FOLDER

Amounts = dict[str, Counter[str]]
Query = Callable[[str], list[list[str]]]


def sample(cluster: Cluster) -> None:
    amounts: Amounts = defaultdict(Counter)
    for host in cluster.hosts.values():
        for process in host.process_ids():
            with contextlib.suppress(OSError, KeyError):  # The process has ended.
                measure(Path(f"/proc/{process}"), amounts)
        for file in (FOLDER / host.name).rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                amounts["file bytes"][host.name] += file.lstat().st_size
                amounts["files"][host.name] += 1
    for node in list(cluster.nodes.values()):
        metrics = node.metrics()
        if tasks := metrics.get("qmesh_tasks"):
            amounts["tasks"][node.name] = int(tasks)
        for resource in ("memory", "heap"):
            if metrics and (amount := amounts[resource][node.name]):
                amounts[f"{resource} without traces"][node.name] = amount - int(metrics.get("qmesh_traces_size_bytes", 0))
    # Python has an allocator of its own.
    amounts["memory of Python"].update({owner: amount for owner, amount in amounts["memory"].items() if owner.startswith("python-")})
    for database, query in databases(cluster).items():
        measure_database(database, query, amounts)
    for resource, by_owner in amounts.items():
        record("sample", resource, by_owner)


def databases(cluster: Cluster) -> dict[str, Query]:
    """The main database, and the shards once the banks have created their tables."""
    queries: dict[str, Query] = {"mail": sql}
    for database in DATABASES:
        query = partial(cluster.shards.sql, database)
        if query("SELECT 1 FROM pg_tables WHERE tablename = 'qmesh_replies'"):
            queries[database] = query
    return queries


def measure_database(database: str, query: Query, amounts: Amounts) -> None:
    tables = [table for (table,) in query("SELECT relname FROM pg_stat_user_tables")]
    for table, rows, size in query(" UNION ".join(f"SELECT '{table}', count(*), pg_total_relation_size('{table}') FROM {table}" for table in tables)):
        amounts["rows"][f"{database}.{table}"] = int(rows)
        amounts["table bytes"][f"{database}.{table}"] = int(size)
    connections = query(f"SELECT count(*) FROM pg_stat_activity WHERE usename = 'mail' AND datname = '{database}'")
    amounts["connections"][database] = int(connections[0][0])


def measure(process: Path, amounts: Amounts) -> None:
    if name := re.search("QMESH_NAME=([^\0]+)", (process / "environ").read_text()):
        status = dict(re.findall(r"(\w+):\s+(\S+)", (process / "status").read_text()))
        owner = f"python-{name[1]}" if status["Name"].startswith("python") else name[1]
        amounts["memory"][owner] += (int(status["RssAnon"]) + int(status["VmSwap"])) * 1024
        amounts["heap"][owner] += heap.live_bytes(process.name)
        amounts["threads"][owner] += int(status["Threads"])
        amounts["descriptors"][owner] += len(os.listdir(process / "fd"))


def age_replies(cluster: Cluster) -> None:
    """Backdates the replies that are older than the soak's retention, which the nodes must then delete.

    They expire after one day or after seven, and no setting changes that.
    """
    ages = (f"extract(epoch FROM now()) / 60 + {days * 1440} - expires / 60000.0" for days in (1, 7))
    condition = " OR ".join(f"{age} BETWEEN {RETENTION_MINUTES} AND 60" for age in ages)
    for query in databases(cluster).values():
        query(f"UPDATE qmesh_replies SET expires = 1 WHERE {condition}")

"""What an operator does to the running mesh."""

import itertools
import sys
import time

from e2e.soak import backups
from e2e.soak.cluster import BANK_HOSTS, NEW_FLAGS, POLICY, Cluster, Node
from e2e.soak.ledger import record, reporting
from e2e.soak.shards import DATABASES
from e2e.support.hosts import wait

VERSIONS = itertools.count(1)
PROMOTED, ABORTED = 0, 8
# How long the primary stays dead before the promotion.
DETECTION_SECONDS = 3


def upgrade(node: Node) -> None:
    with reporting("upgrade"):
        node.stop()
    command, separator, server = node.command.replace("released", "qmesh", 1).partition(" -- ")
    flags = NEW_FLAGS.get(node.name.rpartition("-")[0], "")
    node.command = f"{command} {flags}{separator}{server}"
    node.restart()


def extension(cluster: Cluster) -> None:
    """Extends the running mesh with a rule for a route, and Python workflows on shards."""
    cluster.hosts["a"].ask(f"policy apply {POLICY}")
    # Under access rules, a node withholds the log records of its services unless it shows causes.
    command = f"env QMESH_TRACE_CAUSES=true {sys.executable} -m e2e.soak.python_bank"
    for host in BANK_HOSTS:
        cluster.add(f"bank-{host}", host, command, cluster.shards.url)


def failover(cluster: Cluster) -> None:
    """Kills the primary of the shards, promotes its standby, and rebuilds it as the new standby."""
    shards = cluster.shards
    accounts = []
    for database in DATABASES:
        stored = shards.primary.keys(database, "soak.Account")
        assert stored, f"{database} has no account"
        # The audit of the payments counts the bookings of their accounts.
        accounts.append(next(key for key in stored if key.isdigit()))
    with backups.meanwhile(cluster):
        with shards.lock:
            shards.kill_primary()
            time.sleep(DETECTION_SECONDS)
            shards.promote_standby()
            shards.create_standby()

        def writes() -> bool:
            calls = (f'call soak.Account/book {{"cents":0}} --by-key {account}' for account in accounts)
            return all(cluster.attempt(call).returncode == 0 for call in calls)

        record("resumption", "shards", round(wait("each shard confirms a write", writes), 1))


def crash(node: Node) -> None:
    node.report_if_exited()
    node.process.kill()
    node.process.wait()
    time.sleep(5)
    node.restart()


def rollout(cluster: Cluster) -> bool:
    """Tries a new version of the clock as a canary, and stops the loser. Returns whether the judge has promoted it.

    The operator aborts every third version. On a busy machine, the judge may abort others for their latency.
    """
    operator, version = cluster.hosts["a"], next(VERSIONS)
    stable, canary = ("clock-blue", "clock-green") if "clock-blue" in cluster.nodes else ("clock-green", "clock-blue")
    operator.ask(f"canary start clock.Clock {version} --steps 50 --hold 5s --tolerance 30 --deadline 90s")
    cluster.add(canary, "b", f"qmesh serve clock.Clock --service-version {version}")
    if version % 3 == 0:
        time.sleep(5)
        operator.ask("canary abort clock.Clock")
    status = cluster.attempt("canary status --wait --timeout 100s")
    cluster.nodes.pop(stable if status.returncode == PROMOTED else canary).stop()
    assert status.returncode in (PROMOTED, ABORTED), f"version {version} has no verdict: {status}"
    return status.returncode == PROMOTED


def renewal(cluster: Cluster) -> None:
    """Renews the certificate files. The nodes notice that without a signal."""
    before = expiries([node for node in cluster.nodes.values() if node.folder.exists()])
    for node in before:
        cluster.hosts["a"].ask(f"ca issue {node.name} --renew --out {node.folder}")
    await_renewals(before)


def rotation(cluster: Cluster) -> None:
    """Replaces the root CA, so that each node gets a new certificate from the mesh."""
    before = expiries(list(cluster.nodes.values()))
    cluster.hosts["a"].ask("ca rotate")
    await_renewals(before)
    cluster.hosts["a"].ask("ca rotate --finish")


def expiries(nodes: list[Node]) -> dict[Node, float]:
    return {node: node.metrics(timeout=30)["qmesh_certificate_expiry_seconds"] for node in nodes}


def await_renewals(before: dict[Node, float]) -> None:
    wait("each node has a new certificate", lambda: all(expiries([node])[node] > expiry for node, expiry in before.items()))

"""What an operator does to the running mesh."""

import itertools
import signal
import time

from e2e.soak.cluster import Cluster, Node
from e2e.soak.ledger import reporting
from e2e.support.hosts import wait

VERSIONS = itertools.count(1)
PROMOTED, ABORTED = 0, 8


def upgrade(node: Node) -> None:
    with reporting("upgrade"):
        node.stop()
    node.command = node.command.replace("released", "qmesh", 1)
    node.start()


def crash(node: Node) -> None:
    node.report_if_exited()
    node.process.kill()
    node.process.wait()
    time.sleep(5)
    node.start()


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
    """Renews the certificate files. Only the released version needs a signal."""
    before = expiries([node for node in cluster.nodes.values() if node.folder.exists()])
    for node in before:
        cluster.hosts["a"].ask(f"ca issue {node.name} --renew --out {node.folder}")
        if node.command.startswith("released"):
            node.process.send_signal(signal.SIGHUP)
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

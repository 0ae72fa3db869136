"""Runs all features together on five hosts, under faults and operations: python -m e2e.soak.soak QMESH

`tests/long soak` runs this. `durable-node` must be beside QMESH.

    RELEASED_BINARY  the binary from which the mesh is upgraded
    SOAK_OUTPUT      a new directory for the ledger, the logs and the charts
    SOAK_MINUTES     the duration of the load, 60 by default; at least the time to do each operation once, about 5
"""

import contextlib
import itertools
import os
import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping

from e2e.soak import backups, operations, resources, retained
from e2e.soak.bank_workloads import Payments, Transfers
from e2e.soak.cluster import Cluster, sql
from e2e.soak.faults import FAULTS, packet_loss
from e2e.soak.ledger import output, record, reporting
from e2e.soak.restore import restore
from e2e.soak.route_workloads import Denials, Routes
from e2e.soak.verdict import judge
from e2e.soak.workloads import WORKLOADS, Workload
from e2e.support.hosts import enter, run_scenarios, wait

SECONDS = float(os.environ.get("SOAK_MINUTES", 60)) * 60
# Findings and leases outlast their fault by 30 s.
RECOVERY_SECONDS, CALM_SECONDS, SAMPLE_SECONDS = 45, 30, 15
# From this duration on, faults and their pauses have their full length.
FULL_SECONDS = 1200
# With the six between its restarts, even a short run has each kind of fault.
STEADY_FAULTS_MIN = 2
STOPPING = threading.Event()
# These start after the upgrade.
LATER_WORKLOADS: dict[str, type[Workload]] = {"transfers": Transfers, "payments": Payments, "routes": Routes, "denials": Denials}


def soak() -> None:
    output().mkdir(parents=True)
    cluster = Cluster()
    wait("the released nodes share a table with index triggers", lambda: sql("SELECT 1 FROM pg_trigger WHERE tgname = 'qmesh_terms_updated'"))
    workloads = create(WORKLOADS)
    record("phase", "upgrade", [*WORKLOADS, *LATER_WORKLOADS])
    end = time.monotonic() + SECONDS - RECOVERY_SECONDS - CALM_SECONDS
    threads = [spawn(watch, cluster), *(spawn(drive, workload) for workload in workloads)]
    for workload in workloads:
        if workload.host == "c":
            spawn(receive, workload)
    faults = inject_faults(cluster)
    # A short run has a fault only before every third restart.
    restart_faults = faults if SECONDS >= FULL_SECONDS else thinned(faults, 3)
    upgrade(cluster, restart_faults)
    for name in LATER_WORKLOADS:
        record("start", name)
    for workload in create(LATER_WORKLOADS):
        workloads.append(workload)
        threads.append(spawn(drive, workload))
    break_and_replace(cluster, restart_faults)
    record("phase", "steady")
    operate(cluster, faults, end)
    time.sleep(RECOVERY_SECONDS)
    record("phase", "calm")
    time.sleep(CALM_SECONDS)
    with reporting("doctor"):
        assert not (findings := cluster.doctor()), str(findings)
    record("phase", "end")
    STOPPING.set()
    for thread in threads:
        thread.join()
    audit(cluster, workloads)
    with action("restore"):
        restore()
    check_logs()
    judge(output())


def create(kinds: Mapping[str, type[Workload]]) -> list[Workload]:
    return [kind(name, host) for name, kind in kinds.items() for host in kind.hosts]


def upgrade(cluster: Cluster, faults: Iterator[None]) -> None:
    released = sorted((node for node in cluster.nodes.values() if node.command.startswith("released")), key=lambda node: node.host.name)
    next(faults)
    with action("renewal"):
        operations.renewal(cluster)
    for node in released:
        next(faults)
        with action("upgrade", node.name):
            operations.upgrade(node)
    with action("extension"):
        operations.extension(cluster)


def break_and_replace(cluster: Cluster, faults: Iterator[None]) -> None:
    """All restarts come before the steady phase, because a leak shows only in a process that lives long."""
    for name in ("orders-b", "post-e", "maps-d", "worker-d", "bank-b"):
        next(faults)
        with action("crash", name):
            operations.crash(cluster.nodes[name])
    # The second failover returns to the first host of the URL.
    for _ in range(2 if SECONDS >= FULL_SECONDS else 1):
        next(faults)
        with action("failover"):
            operations.failover(cluster)
    with action("rotation"):
        operations.rotation(cluster)


def operate(cluster: Cluster, faults: Iterator[None], end: float) -> None:
    """Alternates faults with the recurring operations, until `end`."""
    promotions = 0
    for turn in itertools.count():
        if turn % 5 == 0:
            with action("rollout"), packet_loss(cluster.hosts["c"], cluster.hosts["b"]):
                promotions += operations.rollout(cluster)
            with action("renewal"):
                operations.renewal(cluster)
            with action("logs"):
                retained.logs(cluster)
            with action("history"):
                retained.history(cluster)
            with action("backup"):
                backups.take(cluster)
        if time.monotonic() > end and turn >= STEADY_FAULTS_MIN:
            break
        with backups.meanwhile(cluster) if turn % 3 == 0 else contextlib.nullcontext():
            next(faults)
    with reporting("rollout"):
        assert promotions, "no canary was promoted"


def thinned(faults: Iterator[None], stride: int) -> Iterator[None]:
    """Only every `stride`-th item is a fault."""
    for number in itertools.count():
        if number % stride == 0:
            next(faults)
        yield


def inject_faults(cluster: Cluster) -> Iterator[None]:
    """Each item is one fault, with the pause after it. Both are shorter in a short run."""
    hosts, rng, scale = list(cluster.hosts.values()), random.Random(1), min(1, SECONDS / FULL_SECONDS)
    for fault, host in zip(itertools.cycle(FAULTS), itertools.cycle(hosts)):
        with action(fault.__name__, host.name), fault(host, rng.choice([peer for peer in hosts if peer is not host])):
            time.sleep(rng.uniform(5, 25) * scale)
        time.sleep(max(8, 25 * scale))
        yield


@contextlib.contextmanager
def action(name: str, target: str = "") -> Iterator[None]:
    print(time.strftime("%T", time.gmtime()), name, target, flush=True)
    start = time.monotonic()
    with reporting(name):
        yield
    record("action", name, round(time.monotonic() - start, 1))


def audit(cluster: Cluster, workloads: list[Workload]) -> None:
    time.sleep(10)  # Messages and outbox calls are still on their way, as a late duplicate would be.
    enter("a")
    for workload in workloads:
        with reporting(workload.workload):
            workload.audit()
    for node in cluster.nodes.values():
        node.report_if_exited()


def check_logs() -> None:
    for log in output().glob("*.log"):
        with reporting(log.name):
            assert "panicked at" not in log.read_text(), "a thread has panicked"


def drive(workload: Workload) -> None:
    enter(workload.host)
    for number in itertools.count(1):
        due = time.monotonic() + workload.interval
        with reporting(workload.workload), workload.attempt():
            workload.step(number, f"{workload.host}{number}")
        if STOPPING.wait(due - time.monotonic()):
            return


def receive(workload: Workload) -> None:
    enter(workload.host)
    with reporting(workload.workload):
        while True:
            with workload.attempt():
                workload.receive()


def watch(cluster: Cluster) -> None:
    while not STOPPING.wait(SAMPLE_SECONDS):
        with reporting("sample"):
            resources.sample(cluster)
            resources.age_replies(cluster)


def spawn(work: Callable[..., None], argument: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=[argument], daemon=True)
    thread.start()
    return thread


if __name__ == "__main__":
    run_scenarios(soak)

"""The bank under load, on the cluster of docs/operate/failover.md. `tests/long failover` runs this."""

import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

import pytest

from e2e.failover.application import NODES, Application, Load
from e2e.failover.patroni import Cluster, Member
from e2e.support.hosts import FOLDER, cut, heal, wait

pytestmark = pytest.mark.isolated

RESUMPTION_SECONDS_MAX = 15
UNSAFE = "store_replication_unsafe"

Fault = Callable[[Cluster, Member, Application], AbstractContextManager[None]]


@contextmanager
def killed(cluster: Cluster, primary: Member, application: Application) -> Iterator[None]:
    primary.kill()
    yield
    primary.start()


@contextmanager
def frozen(cluster: Cluster, primary: Member, application: Application) -> Iterator[None]:
    primary.host.signal_all(signal.SIGSTOP)
    yield
    primary.host.signal_all(signal.SIGCONT)


@contextmanager
def cut_from_servers(cluster: Cluster, primary: Member, application: Application) -> Iterator[None]:
    """The nodes still reach the primary, which accepts their writes until it notices."""
    for other in cluster.others(primary):
        cut(primary.host, other.host)
    yield
    heal()


@contextmanager
def cut_from_all(cluster: Cluster, primary: Member, application: Application) -> Iterator[None]:
    with cut_from_servers(cluster, primary, application):
        cut(primary.host, application.host)
        yield


@contextmanager
def switched_over(cluster: Cluster, primary: Member, application: Application) -> Iterator[None]:
    arguments = f"switchover --force --candidate {cluster.roles(primary)['Sync Standby']}"
    with subprocess.Popen(primary.control_command(arguments), stdout=subprocess.DEVNULL):
        yield


def start(cluster: Cluster) -> tuple[Application, Load]:
    application = Application()
    shutil.copy("ca.pem", FOLDER / application.host.name)
    application.start(cluster.url)
    return application, Load(application)


@pytest.mark.parametrize("fault", [killed, frozen, cut_from_servers, cut_from_all, switched_over])
def test_writes_resume_and_stay_exact_when_the_primary_is(fault: Fault) -> None:
    cluster = Cluster()
    application, load = start(cluster)
    nodes = application.node_processes()
    assert sorted(nodes) == sorted(NODES)
    assert UNSAFE not in application.findings()

    # The second round needs the first primary as a standby, and fails a host at another place in the URL.
    for _ in range(2):
        primary = cluster.await_health()
        load.await_progress()
        began = time.monotonic()
        with fault(cluster, primary, application):
            promoted = cluster.await_promotion(primary)
            resumed = load.await_progress()
        print(f"{fault.__name__} {primary.name}: promoted after {promoted - began:.1f} s, all writes resumed {resumed - promoted:.1f} s later")
        assert resumed - promoted <= RESUMPTION_SECONDS_MAX

    cluster.await_health()
    load.await_progress()
    load.finish()
    load.audit()
    assert application.node_processes() == nodes
    assert all(map(application.is_ready, NODES))


def test_writes_stay_exact_when_only_postgres_is_killed() -> None:
    cluster = Cluster()
    application, load = start(cluster)
    primary, nodes, began = cluster.await_health(), application.node_processes(), time.monotonic()
    primary.kill_program("postgres")
    cluster.await_health()
    print(f"all writes resumed {load.await_progress() - began:.1f} s after the crash, at the latest")
    load.finish()
    load.audit()
    assert application.node_processes() == nodes


def test_writes_go_on_without_etcd() -> None:
    cluster = Cluster()
    _, load = start(cluster)
    primary, began = cluster.await_health(), time.monotonic()
    for member in cluster.members:
        member.kill_program("etcd")
    # Twice the leader's lease.
    while time.monotonic() < began + 40:
        load.await_progress()
        assert primary.is_primary()
    load.finish()
    load.audit()


def test_asynchronous_replication_loses_confirmed_writes_and_doctor_warns_before() -> None:
    cluster = Cluster(synchronous=False)
    application, load = start(cluster)
    wait("doctor warns", lambda: UNSAFE in application.findings())

    primary = cluster.await_health()
    with cut_from_servers(cluster, primary, application):
        load.await_progress()
        load.await_progress()
        load.finish()
        cluster.await_promotion(primary)

        def stored_bookings() -> int:
            return sum(application.host.ask(f"state show bank.Account {key}")["state"]["bookings"] for key in load.expected_statements())

        wait("the nodes reach the new primary", lambda: application.attempt("state list bank.Account").returncode == 0)
        stored, confirmed = stored_bookings(), sum(statement.bookings for statement in load.expected_statements().values())
    print(f"{confirmed - stored} of {confirmed} confirmed bookings are lost")
    assert stored < confirmed

"""A mesh that loses its first host, and hosts that discover their own addresses."""

import subprocess
import time

import pytest

from e2e.support.hosts import Host, cut, heal, wait

pytestmark = [pytest.mark.isolated, pytest.mark.usefixtures("router")]

LISTEN = "--listen 0.0.0.0:4433"


def found(host: Host) -> subprocess.Popen[bytes]:
    """Starts a mesh as documented."""
    host.run("qmesh ca init --mesh home")
    return host.start(f"serve echo.Echo --name {host.name} {LISTEN}")


def test_without_the_first_host() -> None:
    a, b, c = Host("a", "10.0.1"), Host("b", "10.0.2"), Host("c", "10.0.3")
    first = found(a)
    b.join(a)
    c.join(a)
    nodes = [b.start(f"serve echo.Echo {LISTEN}"), c.start(f"serve clock.Clock {LISTEN}")]
    wait("the mesh forms", lambda: len(b.nodes()) == len(c.nodes()) == 3)
    first.kill()

    def is_whole() -> bool:
        return set(b.nodes()) == set(c.nodes()) == {"b", "c"}

    cut(b, c)
    wait("both say that they are alone", lambda: "alone" in b.log() and "alone" in c.log())
    # After this time, all dials from before the nodes declared each other dead have finished.
    time.sleep(5)
    heal()
    healed = wait("the partition heals", is_whole)
    for node in nodes:
        node.kill()
        node.wait()
    b.start(f"serve echo.Echo {LISTEN}")
    c.start(f"serve clock.Clock {LISTEN}")
    restarted = wait("the restarted nodes find each other", is_whole)
    assert b.ask('call clock.Clock/Wait {"millis":1}')["node"] == "c", "c does not answer"
    print(f"without its first host, a mesh re-forms {healed:.1f} s after a partition, and {restarted:.1f} s after a restart")


def test_changed_address() -> None:
    a, b = Host("a", "10.0.1"), Host("b", "10.0.2")
    found(a)
    b.join(a)

    def shown() -> list[str]:
        return list(a.nodes().get("b", {}).get("addresses", []))

    def move(flags: str, old: str, new: str) -> None:
        node = b.start(f"serve clock.Clock {LISTEN} {flags}")
        wait("b announces the address of its interface", lambda: shown() == [f"quic://{old}:4433", f"tcp://{old}:4433"])
        for change in (f"addr del {old}/24 dev eth0", f"addr add {new}/24 dev eth0", "route replace default via 10.0.2.1"):
            b.run(f"ip {change}")
        wait("b announces its new address", lambda: shown() == [f"quic://{new}:4433", f"tcp://{new}:4433"])
        assert a.ask('call clock.Clock/Wait {"millis":1}')["node"] == "b", "b does not answer"
        node.terminate()
        node.wait()
        wait("b leaves", lambda: not shown())

    move("", "10.0.2.2", "10.0.2.3")
    move("--advertise 10.0.2.3:4433", "10.0.2.3", "10.0.2.4")
    print("a node announces the new address of its host")


def test_several_interfaces() -> None:
    a = Host("a", "10.0.1")
    Host("b", "10.0.2", router=a)
    wait("the second link is up", lambda: "state UP" in a.run("ip link show to-b"))
    code = a.spawn(f"qmesh serve echo.Echo {LISTEN}").wait(60)
    assert code == 1 and "--advertise" in a.log(), "a node with two interfaces does not ask for its address"
    print("with two interfaces, a node asks for --advertise")

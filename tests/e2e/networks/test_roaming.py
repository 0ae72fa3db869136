"""Hosts that find each other by multicast DNS, while their addresses change."""

import pytest

from e2e.support.hosts import Host, run_line, wait

pytestmark = [pytest.mark.isolated, pytest.mark.usefixtures("router")]

PUBLIC = "203.0.113.7"


def two_hosts() -> tuple[Host, Host]:
    """Returns two hosts of one mesh on one link. Their seeds are outdated, and no node runs."""
    a = Host("a", "10.0.1")
    b = Host("b", "10.0.2")
    a.run("qmesh ca init --mesh home")
    inviter = a.start("serve echo.Echo --name a --listen 0.0.0.0:4433")
    b.join(a)
    inviter.terminate()
    inviter.wait()
    run_line("ip link add lan up type bridge mcast_snooping 0")
    for host, ip in ((a, "10.1.0.2"), (b, "10.1.0.3")):
        run_line(f"ip link set {host.device} master lan")
        host.move(ip)
    return a, b


def start(a: Host, b: Host, flags: str = "") -> None:
    a.start(f"serve echo.Echo --name a --mdns {flags}")
    b.start(f"serve clock.Clock --mdns {flags}")


def sees(observer: Host, other: Host) -> bool:
    """Whether `observer` knows the current address of `other`, and no older one."""
    addresses = observer.nodes().get(other.name, {}).get("addresses", [])
    return [address.rsplit(":", 1)[0] for address in addresses] == [f"quic://{other.ip}", f"tcp://{other.ip}"]


def meet(a: Host, b: Host, when: str) -> None:
    seconds = wait(f"the nodes find each other {when}", lambda: sees(a, b) and sees(b, a))
    assert a.ask('call clock.Clock/Wait {"millis":1}')["node"] == "b", "b does not answer"
    assert b.ask('call echo.Echo/Say {"text":"hello"}') == "hello", "a does not answer"
    for address in a.nodes()["b"]["addresses"]:
        a.run(f"qmesh nodes --node {address}")
    print(f"nodes find each other {seconds:.1f} s {when}")


def test_one_host_moves() -> None:
    a, b = two_hosts()
    start(a, b)
    meet(a, b, "after their start")
    before = a.nodes()["b"]["addresses"]
    b.move("10.1.0.4")
    meet(a, b, "after one host has moved")
    b.move("10.1.0.3")
    meet(a, b, "after it has moved back")
    assert a.nodes()["b"]["addresses"] == before, "b has not kept its ports"


@pytest.mark.parametrize("flags", ["", "--listen 0.0.0.0:4433"], ids=["default", "wildcard"])
def test_both_hosts_move(flags: str) -> None:
    a, b = two_hosts()
    start(a, b, flags)
    meet(a, b, "after their start")
    a.move("192.168.7.2")
    b.move("192.168.7.3")
    meet(a, b, "after both hosts have moved")


def test_the_network_comes_later() -> None:
    a, b = two_hosts()
    b.move(PUBLIC)
    start(a, b)
    b.ip = "10.1.0.3"
    b.run(f"ip addr add {b.ip}/24 dev eth0")
    meet(a, b, "after a host has got its first private address")
    sockets = b.run("ss --no-header --numeric --listening --tcp --udp sport != :5353")
    bound = {line.split()[4].rsplit(":", 1)[0] for line in sockets.splitlines()}
    # The mDNS library wakes its thread through a loopback socket.
    assert bound - {"127.0.0.1"} == {b.ip}, f"b listens beyond its private address:\n{sockets}"

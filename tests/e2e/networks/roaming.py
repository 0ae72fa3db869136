#!/usr/bin/env python3
"""Hosts that find each other by multicast DNS, while their addresses change.

Usage: roaming.py QMESH [SCENARIO...]
"""

from namespaces import Host, check, main, run, wait

PUBLIC = "203.0.113.7"


def move(host: Host, ip: str) -> None:
    host.run("ip -4 addr flush dev eth0")
    host.run(f"ip addr add {ip}/24 dev eth0")
    host.ip = ip


def two_hosts() -> tuple[Host, Host]:
    """Returns two hosts of one mesh on one link. Their seeds are outdated, and no node runs."""
    a = Host("a", "10.0.1")
    b = Host("b", "10.0.2")
    a.run("qmesh ca init --mesh home")
    inviter = a.start("serve echo.Echo --name a --listen 0.0.0.0:4433")
    b.join(a)
    inviter.terminate()
    inviter.wait()
    run("ip link add lan up type bridge mcast_snooping 0")
    for host, ip in ((a, "10.1.0.2"), (b, "10.1.0.3")):
        run(f"ip link set {host.device} master lan")
        move(host, ip)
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
    check(a.ask('call clock.Clock/Wait {"millis":1}')["node"] == "b", "b does not answer")
    check(b.ask('call echo.Echo/Say {"text":"hello"}') == "hello", "a does not answer")
    for address in a.nodes()["b"]["addresses"]:
        a.run(f"qmesh nodes --node {address}")
    print(f"nodes find each other {seconds:.1f} s {when}")


def one_host_moves() -> None:
    a, b = two_hosts()
    start(a, b)
    meet(a, b, "after their start")
    before = a.nodes()["b"]["addresses"]
    move(b, "10.1.0.4")
    meet(a, b, "after one host has moved")
    move(b, "10.1.0.3")
    meet(a, b, "after it has moved back")
    check(a.nodes()["b"]["addresses"] == before, "b has not kept its ports")


def both_hosts_move(flags: str = "") -> None:
    a, b = two_hosts()
    start(a, b, flags)
    meet(a, b, "after their start")
    move(a, "192.168.7.2")
    move(b, "192.168.7.3")
    meet(a, b, "after both hosts have moved")


def both_wildcard_listeners_move() -> None:
    both_hosts_move("--listen 0.0.0.0:4433")


def the_network_comes_later() -> None:
    a, b = two_hosts()
    move(b, PUBLIC)
    start(a, b)
    b.ip = "10.1.0.3"
    b.run(f"ip addr add {b.ip}/24 dev eth0")
    meet(a, b, "after a host has got its first private address")
    sockets = b.run("ss --no-header --numeric --listening --tcp --udp sport != :5353")
    bound = {line.split()[4].rsplit(":", 1)[0] for line in sockets.splitlines()}
    # The mDNS library wakes its thread through a loopback socket.
    check(bound - {"127.0.0.1"} == {b.ip}, f"b listens beyond its private address:\n{sockets}")


if __name__ == "__main__":
    main(one_host_moves, both_hosts_move, both_wildcard_listeners_move, the_network_comes_later, at_once=True)

"""Two hosts behind masquerading routers, and a public node as their seed."""

import re
import time

import pytest

from e2e.support.hosts import Host, cut, heal, run_line, wait

pytestmark = [pytest.mark.isolated, pytest.mark.usefixtures("router")]

LISTEN = "--listen 0.0.0.0:4433"


def nat(name: str, network: str, *, random_ports: bool = False, firewall: bool = False, behind: Host | None = None) -> Host:
    """A NAT. Without a firewall, it tracks each unexpected packet as a connection to itself."""
    host = Host(name, network, behind)
    host.run("nft add table ip nat")
    host.run("nft add chain ip nat leaving { type nat hook postrouting priority 100 ; }")
    host.run(f"nft add rule ip nat leaving oifname eth0 masquerade {'fully-random' if random_ports else ''}")
    if firewall:
        host.run("nft add chain ip nat coming { type filter hook input priority 0 ; policy drop ; }")
    return host


class BehindNats:
    """The public node a, and the nodes b and c behind their routers."""

    def __init__(self, of_b: Host, of_c: Host, flags_of_a: str = "", network_of_c: str = "192.168.2") -> None:
        self.a, self.b, self.c = Host("a", "10.0.1"), Host("b", "192.168.1", of_b), Host("c", network_of_c, of_c)
        self.a.run("qmesh ca init --mesh home")
        self.seed = self.a.start(f"serve clock.Clock --name a {LISTEN} {flags_of_a}")
        self.b.join(self.a)
        self.c.join(self.a)
        self.b.start(f"serve clock.Clock {LISTEN}")
        self.server = self.c.start(f"serve echo.Echo {LISTEN}")

    def until_path(self, path: str) -> float:
        """Waits until both ends report this path, and makes a call over it."""
        ends = ((self.b, "c"), (self.c, "b"))
        took = wait(f"b and c talk over {path}", lambda: all(host.nodes().get(peer, {}).get("path") == path for host, peer in ends), seconds=120)
        text = "x" * 100_000
        assert self.b.ask(f'call echo.Echo/Say {{"text":"{text}"}}') == text, "a text has changed on its way"
        return took


def test_ordinary_nats() -> None:
    # As in many homes, both hosts have the same private address.
    mesh = BehindNats(nat("rb", "10.0.2"), nat("rc", "10.0.3"), network_of_c="192.168.1")
    took = mesh.until_path("quic")
    observed = {name: node.get("observed") for name, node in mesh.b.nodes().items()}
    assert observed == {"a": None, "b": ["quic://10.0.2.2:4433"], "c": ["quic://10.0.3.2:4433"]}, f"b observes {observed}"
    assert "peer_refused" not in mesh.b.log(), "b has dialled itself"
    wait("c stores where it sees b", lambda: "10.0.2.2:4433" in mesh.c.run("cat .qmesh/nodes/c/peers.json"))
    for node in (mesh.seed, mesh.server):
        node.kill()
        node.wait()
    mesh.c.start(f"serve echo.Echo {LISTEN}")
    mesh.until_path("quic")
    print(f"hosts behind two NATs connect in {took:.1f} s, and again after a restart without their seed")


def test_nested_nats() -> None:
    outer = [nat("ob", "10.0.2", firewall=True), nat("oc", "10.0.3", firewall=True)]
    mesh = BehindNats(nat("rb", "172.16.2", behind=outer[0]), nat("rc", "172.16.3", behind=outer[1]))
    print(f"hosts behind two NATs each, with firewalls, connect in {mesh.until_path('quic'):.1f} s")


def test_without_a_common_peer() -> None:
    """b can reach only a, and c only d. At first b has only TCP, so it does not know its own address."""
    routers = [nat("rb", "10.0.2"), nat("rc", "10.0.3")]
    routers[0].run("nft add chain ip nat passing { type filter hook forward priority 0 ; }")
    routers[0].run("nft add rule ip nat passing ip daddr 10.0.1.2 udp sport 4433 drop")
    mesh, d = BehindNats(routers[0], routers[1]), Host("d", "10.0.4")
    cut(routers[0], d)
    d.join(mesh.a)
    d.start(f"serve clock.Clock {LISTEN}")
    wait("c reaches d", lambda: d.nodes().get("c", {}).get("path") == "quic")
    cut(routers[1], mesh.a)
    wait("a loses its session with c", lambda: not mesh.a.nodes().get("c", {}).get("path"))
    routers[0].run("nft flush chain ip nat passing")
    print(f"hosts without a common peer connect {mesh.until_path('quic'):.1f} s after UDP passes")


def test_random_ports() -> None:
    routers = [nat("rb", "10.0.2", random_ports=True), nat("rc", "10.0.3", random_ports=True)]
    mesh = BehindNats(routers[0], routers[1], "--relay --metrics 127.0.0.1:9464")
    took = mesh.until_path("relay")
    assert "relay://a" in mesh.b.nodes()["a"]["addresses"] and mesh.b.nodes()["c"]["relay"] == "a", "b does not name the relay"

    def metric(name: str) -> float:
        page = mesh.a.run("curl --silent --noproxy * http://127.0.0.1:9464/metrics")
        [value] = re.findall(rf"^qmesh_relay_{name}\S* (\S+)$", page, re.MULTILINE)
        return float(value)

    wait("a counts what it carries", lambda: metric("sessions") == 1 and metric("io") > 200_000)
    # The two private networks get routes to each other.
    for number, host in enumerate(routers, 1):
        host.run("nft insert rule ip nat leaving ip daddr 192.168.0.0/16 accept")
        run_line(f"ip route add 192.168.{number}.0/24 via {host.ip}")
    moved = mesh.until_path("quic")
    wait("a carries nothing", lambda: metric("sessions") == 0)
    print(f"with random ports, a relay carries the session after {took:.1f} s; it moves to a new route in {moved:.1f} s")


def test_from_relay_to_hole() -> None:
    routers = [nat("rb", "10.0.2"), nat("rc", "10.0.3")]
    cut(*routers)
    mesh = BehindNats(routers[0], routers[1], "--relay")
    mesh.until_path("relay")
    # The first attempts to punch a hole fail.
    time.sleep(6)
    heal()
    print(f"a relayed session moves through two NATs {mesh.until_path('quic'):.1f} s after they reach each other")

"""Gray faults and partitions. Each afflicts one host for the duration of a block."""

import re
import signal
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from e2e.soak.ledger import record
from e2e.support import links
from e2e.support.hosts import FOLDER, Host, run_line

Fault = AbstractContextManager[None]


def packet_loss(host: Host, peer: Host) -> Fault:
    return dropping(*(f"ip {side} {host.ip} numgen random mod 100 lt 10" for side in ("saddr", "daddr")))


def one_way_link(host: Host, peer: Host) -> Fault:
    return dropping(f"ip saddr {host.ip} ip daddr {peer.ip}")


def partition(host: Host, peer: Host) -> Fault:
    """Both sides still reach the database."""
    return dropping(*(f"ip {side} {host.ip} fib daddr type != local" for side in ("saddr", "daddr")))


def blocked_udp(host: Host, peer: Host) -> Fault:
    return dropping(*(f"ip {side} {host.ip} ip protocol udp" for side in ("saddr", "daddr")))


def silent_database(host: Host, peer: Host) -> Fault:
    return dropping(f"ip saddr {host.ip} tcp dport 5432")


@contextmanager
def slow_link(host: Host, peer: Host) -> Iterator[None]:
    links.limit(host, 0.2)
    yield
    run_line(f"tc qdisc del dev {host.device} root")


@contextmanager
def paused_host(host: Host, peer: Host) -> Iterator[None]:
    host.signal_all(signal.SIGSTOP)
    yield
    host.signal_all(signal.SIGCONT)


@contextmanager
def failing_server(host: Host, peer: Host) -> Iterator[None]:
    """Only `b` and `d` have an HTTP server."""
    flag = FOLDER / ("b" if host.name in "abc" else "d") / "failing"
    flag.touch()
    yield
    flag.unlink()


@contextmanager
def dropping(*matches: str) -> Iterator[None]:
    run_line("nft add table ip fault")
    run_line("nft add chain ip fault packets { type filter hook prerouting priority 0 ; }")
    for match in matches:
        run_line(f"nft add rule ip fault packets iifname != delay {match} counter drop")
    try:
        yield
    finally:
        record("dropped", "packets", sum(map(int, re.findall(r"packets (\d+)", run_line("nft list table ip fault")))))
        run_line("nft delete table ip fault")


# Their number is coprime to that of the hosts, so each fault comes to each host in turn.
FAULTS = (packet_loss, partition, slow_link, paused_host, one_way_link, failing_server, silent_database, blocked_udp)

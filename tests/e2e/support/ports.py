"""Ports for the programs that a test starts."""

import contextlib
import errno
import random
import socket
from pathlib import Path

# Browsers refuse some ports up to 10,080.
FIRST = 11_000
# The state of a socket in /proc/net/tcp.
LISTEN = "0A"
# Each port once. Threads can share this iterator, unlike a generator.
UNUSED = iter(random.sample(range(FIRST, 1 << 16), (1 << 16) - FIRST))


def free_port() -> int:
    """A TCP port that is free, and stays free until the test's program listens there.

    A port from `bind(0)` would not stay free: the system may give it to the next node, or return it again.
    """
    # Each network namespace has its own ephemeral range.
    low, high = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    for port in UNUSED:
        if low <= port <= high:
            continue
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                continue
        return port
    raise OSError(
        f"no port from {FIRST} on is free outside net.ipv4.ip_local_port_range; make that range smaller"
    )


def accepts(port: int) -> bool:
    """Whether a server listens on this TCP port of the loopback interface."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


def is_listening(port: int) -> bool:
    """Like `accepts`, on any interface and without a connection, which would count against the server's limits."""
    for table in Path("/proc/thread-self/net").glob("tcp*"):
        rows = map(str.split, table.read_text().splitlines())
        if any(row[1].endswith(f":{port:04X}") and row[3] == LISTEN for row in rows):
            return True
    return False


def port_of(address: str) -> int:
    return int(address.rsplit(":", 1)[1])

"""Ports for the programs that a test starts."""

import errno
import random
import socket
from collections.abc import Iterator

# Browsers refuse some ports up to 10,080.
FIRST = 11_000


def candidates() -> Iterator[int]:
    """Returns each port once, excluding the ephemeral range. Threads can share this iterator, unlike a generator."""
    with open("/proc/sys/net/ipv4/ip_local_port_range") as file:
        low, high = map(int, file.read().split())
    ports = [port for port in range(FIRST, 1 << 16) if not low <= port <= high]
    random.shuffle(ports)
    return iter(ports)


UNUSED = candidates()


def free_port() -> int:
    """A TCP port that is free, and stays free until the test's program listens there.

    A port from `bind(0)` would not stay free: the system may give it to the next node, or return it again.
    """
    for port in UNUSED:
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                continue
        return port
    raise OSError(f"no port from {FIRST} on is free outside net.ipv4.ip_local_port_range; make that range smaller")

"""Gives the link of a host in a namespace a rate, a delay and random loss. The kernel needs no netem."""

import fcntl
import os
import random
import select
import struct
import time
from collections import deque
from typing import NoReturn

from namespaces import Host, run

TUNSETIFF = 0x400454CA
TUN_WITHOUT_HEADER = 0x1001


def limit(host: Host, megabits: float) -> None:
    """Limits the rate towards a host, behind a queue of 50 ms."""
    run(f"tc qdisc replace dev {host.device} root tbf rate {megabits}mbit burst 64k latency 50ms")


def delay(host: Host, round_trip: float, loss: float = 0) -> None:
    """Routes a host's packets through a process that delays them, and drops a fraction in each direction.

    Call this once per scenario, before the scenario starts any threads.
    """
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"delay", TUN_WITHOUT_HEADER))
    run("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.delay.rp_filter=0")
    run("ip link set delay up txqueuelen 10000")
    run("ip route add default dev delay table 100")
    run("ip rule add priority 1 iif delay lookup main")
    for side in ("from", "to"):
        run(f"ip rule add priority 2 {side} {host.ip} lookup 100")
    if os.fork() == 0:
        carry(device, round_trip / 2, loss)


def carry(device: int, seconds: float, loss: float) -> NoReturn:
    packets: deque[tuple[float, bytes]] = deque()
    chance = random.Random(1)
    while True:
        patience = max(0, packets[0][0] - time.monotonic()) if packets else None
        if select.select([device], [], [], patience)[0]:
            packet = os.read(device, 65536)
            if chance.random() >= loss:
                packets.append((time.monotonic() + seconds, packet))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])

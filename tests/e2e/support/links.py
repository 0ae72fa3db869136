"""Gives the link of a host in a namespace a rate, a delay and random loss. The kernel needs no netem."""

import fcntl
import os
import random
import select
import struct
import time
from collections import deque
from typing import NoReturn

from e2e.support.hosts import Host, run_line

TUNSETIFF = 0x400454CA
TUNSETOFFLOAD = 0x400454D0
TUN_WITHOUT_HEADER = 0x1001
# Each packet starts with a virtio header, which describes how to segment it.
TUN_WITH_VIRTIO_HEADER = 0x5001
# Checksums, and segmentation of TCP and UDP. The latter needs Linux 6.2.
OFFLOADS = 0x67
PACKET_BYTES_MAX = 65600


def limit(host: Host, megabits: float) -> None:
    """Limits the rate towards a host, behind a queue of 50 ms."""
    run_line(f"tc qdisc replace dev {host.device} root tbf rate {megabits}mbit burst 64k latency 50ms")


def delay(host: Host, round_trip: float, loss: float = 0) -> None:
    """Routes a host's packets through a process that delays them, and drops a fraction in each direction.

    Call this once per scenario, before the scenario starts any threads.
    """
    device = open_device(TUN_WITHOUT_HEADER)
    run_line("ip route add default dev delay table 100")
    run_line("ip rule add priority 1 iif delay lookup main")
    for side in ("from", "to"):
        run_line(f"ip rule add priority 2 {side} {host.ip} lookup 100")
    if os.fork() == 0:
        carry(device, round_trip / 2, loss)


def delay_loopback(round_trip: float) -> int:
    """Routes this namespace's packets to 127.0.0.1 through a process that delays them. Returns the id of the process.

    The MTU is 1500 bytes, but a batch of segments passes as one packet, as it does to a network card. TCP uses CUBIC, which is
    the default of Linux and of qmesh, even if the host has another one.
    """
    device = open_device(TUN_WITH_VIRTIO_HEADER)
    fcntl.ioctl(device, TUNSETOFFLOAD, OFFLOADS)
    run_line("sysctl -qw net.ipv4.conf.delay.route_localnet=1 net.ipv4.conf.delay.accept_local=1")
    run_line("ip route add 127.0.0.1 dev delay src 127.0.0.1 table 100 congctl cubic")
    run_line("ip rule add priority 1 iif lo lookup 100")
    run_line("ip rule add priority 2 lookup local")
    run_line("ip rule delete priority 0")
    if (process := os.fork()) == 0:
        carry(device, round_trip / 2, 0)
    return process


def open_device(flags: int) -> int:
    """Creates the TUN device `delay`."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"delay", flags))
    run_line("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.delay.rp_filter=0")
    run_line("ip link set delay up txqueuelen 10000")
    return device


def carry(device: int, seconds: float, loss: float) -> NoReturn:
    packets: deque[tuple[float, bytes]] = deque()
    chance = random.Random(1)
    while True:
        patience = max(0, packets[0][0] - time.monotonic()) if packets else None
        if select.select([device], [], [], patience)[0]:
            packet = os.read(device, PACKET_BYTES_MAX)
            if chance.random() >= loss:
                packets.append((time.monotonic() + seconds, packet))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])

"""Runs a command in a private network namespace whose loopback has a round-trip time. Requires root and iproute2.

    python -m e2e.networks.delayed MILLISECONDS COMMAND...

Afterwards it prints the measured round trip, and whether the process that delays the packets may have limited the command.
"""

import json
import os
import socket
import statistics
import subprocess
import sys
import time
from pathlib import Path

from e2e.support.hosts import run_line
from e2e.support.isolation import isolate_program
from e2e.support.links import delay_loopback

SAMPLE_SECONDS = 0.25
# The delay process may be a bottleneck if it uses more than this fraction of a core within one sample.
BUSY_MAX = 0.5


def measure_round_trip() -> float:
    """Returns the median round trip of a datagram, in milliseconds."""
    times = []
    with socket.socket(type=socket.SOCK_DGRAM) as own:
        own.bind(("127.0.0.1", 0))
        own.settimeout(10)
        for _ in range(9):
            began = time.monotonic()
            for _ in ("there", "back"):
                own.sendto(b"x", own.getsockname())
                own.recv(1)
            times.append(time.monotonic() - began)
    return statistics.median(times) * 1000


def busiest(process: int, command: subprocess.Popen[bytes]) -> float:
    """Waits for the command. Returns the largest fraction of a core that the process used in any sample."""

    def cpu() -> float:
        return int(Path(f"/proc/{process}/schedstat").read_text().split()[0]) / 1e9

    peak = 0.0
    while command.poll() is None:
        before, began = cpu(), time.monotonic()
        time.sleep(SAMPLE_SECONDS)
        peak = max(peak, (cpu() - before) / (time.monotonic() - began))
    return peak


def inside(milliseconds: float, arguments: list[str]) -> int:
    delay = delay_loopback(milliseconds / 1000)
    # With real-time priority, packets are on time even if the command occupies all cores.
    os.sched_setscheduler(delay, os.SCHED_FIFO, os.sched_param(1))
    round_trip = measure_round_trip()
    command = subprocess.Popen(arguments)
    peak = busiest(delay, command)
    dropped = json.loads(run_line("ip -s -j link show delay"))[0]["stats64"]["tx"]["dropped"]
    print(f"\nThe idle round trip was {round_trip:.2f} ms. The delay process used up to {peak:.0%} of a core and dropped {dropped} packets.", file=sys.stderr)
    if peak > BUSY_MAX or dropped:
        print("THE DELAY PROCESS MAY HAVE LIMITED THE RESULTS.", file=sys.stderr)
    return command.returncode


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    isolate_program()
    sys.exit(inside(float(sys.argv[1]), sys.argv[2:]))

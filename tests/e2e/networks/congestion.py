"""Benchmarks one download through a `wan` tunnel with each congestion controller, compared with plain TCP.

    [MEGABITS=20] python -m e2e.networks.congestion QMESH [SCENARIO...]

The link has a round trip of 50 ms. The kernel needs BBR.
"""

import json
import os
import time

from e2e.networks.downloads import FORWARDED, SERVER, Download, found, serve, server_name, tunnel, wait_for_path
from e2e.support.hosts import Host, run_line, run_scenarios
from e2e.support.links import delay, limit

MEGABITS = float(os.environ.get("MEGABITS", "20"))
SECONDS = 10


def measure(name: str, host: Host, address: tuple[str, int]) -> float:
    """Prints the download rate, the drops at the full queue, and the time to open a new connection during the download."""

    def packets() -> tuple[int, int]:
        queue = json.loads(run_line(f"tc -s -j qdisc show dev {host.device}"))[0]
        return queue["packets"], queue["drops"]

    before, began, download = packets(), time.monotonic(), Download(host, address)
    time.sleep(SECONDS)
    ended = time.monotonic()
    rate = download.bytes * 8e-6 / (ended - began)
    passed, dropped = (now - then for now, then in zip(packets(), before, strict=True))
    answer = f"{time.monotonic() - ended:.2f} s" if server_name(host, address) else "failed"
    download.stop()
    print(f"{name:20} {rate:6.1f} Mbit/s, queue drops {dropped / (passed + dropped):4.0%}, new connection {answer}", flush=True)
    return rate


def compare(loss: float) -> None:
    a, b = Host("a", "10.0.1"), Host("b", "10.0.2")
    found(a, b)
    delay(b, 0.05, loss)
    limit(b, MEGABITS)
    print(f"{MEGABITS:g} Mbit/s, 50 ms, {loss:.0%} loss in each direction")
    serve(a)
    tcp, quic = {}, {}
    for port, controller in enumerate(("cubic", "bbr"), SERVER + 10):
        serve(a, port, controller)
        tcp[controller] = measure(f"TCP, {controller}", b, (a.ip, port))
    for controller in ("cubic", "new-reno", "bbr"):
        nodes = tunnel(a, b, f"--preset wan --congestion-control {controller}")
        wait_for_path(b, a, "quic")
        quic[controller] = measure(f"tunnel, {controller}", b, FORWARDED)
        for node in nodes:
            node.kill()
            node.wait()
    print(f"with BBR, the tunnel reaches {quic['bbr'] / tcp['bbr']:.2f} of TCP (goal: 0.5)")
    assert quic["bbr"] >= tcp["bbr"] / 2, "the tunnel does not withstand the loss"


def lossy() -> None:
    compare(0.01)


def lossless() -> None:
    compare(0)


if __name__ == "__main__":
    run_scenarios(lossy, lossless)

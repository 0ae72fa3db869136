"""A tunnel whose link is saturated, and one whose clients stop reading, with default settings."""

import subprocess
import time
from pathlib import Path

import pytest

from e2e.networks.downloads import DATA, Download, connect, found, serve, server_name, tunnel, wait_for_path
from e2e.support.hosts import Host, cut, run_line, wait
from e2e.support.links import limit

pytestmark = [pytest.mark.isolated, pytest.mark.usefixtures("router")]

# Together with a download and a new connection, these reach the tunnel's connection limit.
STALLED = 1022
NODE_MIB_MAX = 1024


def scene(path: str, flags: str = "") -> tuple[Host, Host, list[subprocess.Popen[bytes]]]:
    a, b = Host("a", "10.0.1"), Host("b", "10.0.2")
    if path == "relay":
        relay = Host("relay", "10.0.3")
        found(relay, a, b)
        relay.start(f"serve echo.Echo --name relay --listen {relay.ip}:4433 --relay")
        cut(a, b)
    else:
        found(a, b)
    if path == "tcp":
        run_line("nft add table ip firewall")
        run_line("nft add chain ip firewall between { type filter hook forward priority 0 ; }")
        run_line("nft add rule ip firewall between ip protocol udp drop")
    serve(a)
    nodes = tunnel(a, b, flags)
    wait_for_path(b, a, path)
    return a, b, nodes


def keep_connecting(a: Host, b: Host, seconds: int) -> float:
    """Opens a connection each second. Returns how long the slowest one took."""
    slowest, end = 0.0, time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        assert server_name(b) == a.name, "a new connection has failed"
        slowest = max(slowest, time.monotonic() - began)
        time.sleep(1)
    assert "died" not in a.log() + b.log(), "a node was taken for dead"
    return slowest


@pytest.mark.parametrize(
    ("path", "preset", "seconds"),
    [
        ("quic", "lan", 7),
        pytest.param("tcp", "lan", 7, marks=pytest.mark.long),
        pytest.param("quic", "wan", 20, marks=pytest.mark.long),
        pytest.param("relay", "lan", 7, marks=pytest.mark.long),
    ],
)
def test_saturated(path: str, preset: str, seconds: int) -> None:
    a, b, _nodes = scene(path, f"--preset {preset}")
    limit(b, 20)
    # Many downloads also fill the send buffer of the session.
    for count in (1, 48):
        downloads = [Download(b) for _ in range(count)]
        slowest = keep_connecting(a, b, seconds)
        assert all(download.bytes for download in downloads), "a download starves"
        print(f"{path}, {preset}: beside {count} downloads at 20 Mbit/s, the slowest new connection took {slowest:.2f} s")


@pytest.mark.parametrize(
    "path", ["quic", pytest.param("tcp", marks=pytest.mark.long), pytest.param("relay", marks=pytest.mark.long)]
)
def test_stalled(path: str) -> None:
    a, b, nodes = scene(path)
    clients = []
    for number in range(STALLED):
        clients.append(connect(b, DATA))
        assert clients[-1].recv(1), f"connection {number} has ended"
    download = Download(b)
    wait("a download passes the stalled ones", lambda: download.bytes > 64 << 20)
    slowest = keep_connecting(a, b, 5)
    download.stop()
    peaks = [int(Path(f"/proc/{node.pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10 for node in nodes]
    assert max(peaks) < NODE_MIB_MAX, f"the nodes hold {peaks} MiB"
    for client in clients[::200]:
        assert len(client.makefile("rb").read(4 << 20)) == 4 << 20, "a stalled connection does not resume"
    print(f"{path}: beside {STALLED} stalled connections, the slowest new one took {slowest:.2f} s; the nodes hold {peaks} MiB")

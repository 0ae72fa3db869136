"""Prints the resident memory of both nodes while a slow client downloads a file from nginx, and fails if it grows.

The client limits its rate, and after each tenth of the file it stops reading, so that all buffers fill.
"""

import argparse
import contextlib
import time
from http.client import HTTPConnection
from pathlib import Path

from e2e.http.web import MIB, Web, ask
from e2e.support.isolation import private_network
from e2e.support.waiting import PATIENCE
from e2e.tunnels.routes import nodes

GROWTH_MIB_MAX = 32


def memory_mib(processes: list[int], field: str) -> list[float]:
    return [int(Path(f"/proc/{process}/status").read_text().split(f"{field}:")[1].split()[0]) / 1024 for process in processes]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("qmesh", metavar="QMESH")
    parser.add_argument("--gigabytes", type=float, default=10, help="the size of the file, which takes no space on disk")
    parser.add_argument("--rate", type=float, default=150, help="the client's maximum rate in MB/s")
    parser.add_argument("--pause", type=float, default=1, help="the duration of each stop in seconds")
    parser.add_argument("--path", choices=("quic", "unix"), default="quic")
    options = parser.parse_args()
    tenth = int(options.gigabytes * 1e8)
    with private_network(), Web(options.qmesh) as mesh:
        with open(mesh.files / "huge", "wb") as file:
            file.truncate(10 * tenth)
        route = nodes(mesh, "qmesh", options.path, {"nginx": mesh.nginx()}, "http")
        port, processes, buffer = route.ports["nginx"], route.proxies["nginx"], memoryview(bytearray(MIB))

        def row(name: str, field: str = "VmRSS") -> list[float]:
            sizes = memory_mib(processes, field)
            print(f"| {name} | {sizes[0]:.1f} | {sizes[1]:.1f} |", flush=True)
            return sizes

        assert ask(port, "GET", "/small").status == 200, "nginx does not answer"
        print("| Read | `expose`, MiB | `forward`, MiB |\n|---|---|---|")
        before = row("Nothing")
        with contextlib.closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
            connection.request("GET", "/huge")
            response = connection.getresponse()
            for part in range(1, 11):
                began, count = time.monotonic(), 0
                while count < tenth:
                    read = response.readinto(buffer[: tenth - count])
                    assert read, f"the body has ended early, with status {response.status}"
                    count += read
                    time.sleep(max(0, began + count / (options.rate * 1e6) - time.monotonic()))
                time.sleep(options.pause)
                row(f"{part * tenth / 1e9:g} GB")
        growth = max(peak - start for peak, start in zip(row("Peak", "VmHWM"), before, strict=True))
        assert growth <= GROWTH_MIB_MAX, f"a node has grown by {growth:.0f} MiB"


if __name__ == "__main__":
    main()

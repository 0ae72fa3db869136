"""Compares the connections a second that the gateways of two binaries accept, each with a call or a health check.

    python -m e2e.gateway.accepts BEFORE AFTER [--rounds N]

The binaries take turns in short rounds, so that other load affects both alike. Fails if AFTER has less than 0.9 of
BEFORE's connections per second of its CPU time, or per second of elapsed time, in the median round.
"""

import argparse
import os
import socket
import statistics
import struct
import sys
import time

from e2e.gateway.servers import GatewayMesh, Server, listening
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE

RATIO_MIN = 0.9
CONCURRENT = 50
PER_ROUND = 1000
HEAD = b" HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n"
CALL = b"POST /echo.Echo/Say" + HEAD + b'content-type: application/json\r\ncontent-length: 11\r\n\r\n{"text":""}'
REQUESTS = [b"GET /qmesh/health" + HEAD + b"\r\n", CALL]


def start(mesh: GatewayMesh, binary: str) -> Server:
    port = free_port()
    flags = ["--without-proof=anonymous", "--gateway-allow=*", f"--data-dir={mesh.folder}/{port}"]
    flags.append(f"--gateway={port}")
    return listening(mesh.start(str(port), os.path.abspath(binary), "serve", "echo.Echo", *flags), port)


def cpu_seconds(server: Server) -> float:
    # Linux encodes the CPU clock of a process like this. It also counts the threads that have ended.
    return time.clock_gettime((~server.process.pid << 3) | 2)


def measure(server: Server) -> dict[str, float]:
    """Returns the connections per second, by clock."""
    started = time.monotonic()
    used = cpu_seconds(server)
    for _ in range(PER_ROUND // CONCURRENT):
        batch = [socket.create_connection(("127.0.0.1", server.port), PATIENCE) for _ in range(CONCURRENT)]
        for number, connection in enumerate(batch):
            connection.sendall(REQUESTS[number % 2])
        for connection in batch:
            with connection, connection.makefile("rb") as response:
                status = response.read()[:12]
                assert status == b"HTTP/1.1 200", f"the response starts with {status!r}"
                # A reset leaves no socket in TIME_WAIT.
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    seconds = {"elapsed": time.monotonic() - started, "CPU": cpu_seconds(server) - used}
    return {clock: PER_ROUND / value for clock, value in seconds.items()}


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("binaries", nargs=2)
    parser.add_argument("--rounds", type=int, default=60)
    options = parser.parse_args()
    with GatewayMesh() as mesh:
        gateways = [start(mesh, binary) for binary in options.binaries]
        rounds = [[measure(gateway) for gateway in gateways] for _ in range(1 + options.rounds)][1:]
    ratios = []
    for clock in ("elapsed", "CPU"):
        rates = [statistics.median(each[side][clock] for each in rounds) for side in (0, 1)]
        ratios.append(statistics.median(after[clock] / before[clock] for before, after in rounds))
        shown = " -> ".join(f"{rate:.0f}/s ({1e6 / rate:.0f} µs)" for rate in rates)
        print(f"{clock} time: {shown}, ratio {ratios[-1]:.2f}")
    if min(ratios) < RATIO_MIN:
        sys.exit(f"a ratio is below {RATIO_MIN}")


if __name__ == "__main__":
    main()

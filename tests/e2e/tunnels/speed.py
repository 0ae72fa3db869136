"""Compares tunnels with a direct connection, and with two haproxy processes that use mutual TLS 1.3 between them.

Each binary is measured on two paths: the unencrypted Unix socket that nodes on one host use, and QUIC, which nodes on different hosts use.
The routes take turns in each round. The result is the median rate, its range, and the CPU time that the two proxies use per operation.
"""

import argparse
import queue
import re
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

from e2e.support.mesh import Mesh
from e2e.support.processes import run
from e2e.support.waiting import PATIENCE, wait
from e2e.tunnels.databases import pgbench, start_postgres, start_redis
from e2e.tunnels.routes import HEADING, Result, Route, Trial, Workload, compare, haproxy, nodes

MIB = 1 << 20


class Source:
    """A server that sends for as many seconds as the client's first byte asks for."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        self.sent = queue.Queue[int]()
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        chunk = bytes(MIB)
        while True:
            with self.listener.accept()[0] as client:
                # A health check sends nothing.
                if seconds := client.recv(1):
                    end, count = time.monotonic() + seconds[0], 0
                    while time.monotonic() < end:
                        client.sendall(chunk)
                        count += len(chunk)
                    self.sent.put(count)

    def download(self, trial: Trial) -> Result:
        """An operation is one MiB."""
        began, cpu, count, buffer = time.monotonic(), trial.cpu_seconds(), 0, bytearray(MIB)
        with socket.create_connection(("127.0.0.1", trial.port), PATIENCE) as client:
            client.sendall(bytes([trial.seconds]))
            while read := client.recv_into(buffer):
                count += read
        elapsed, sent = time.monotonic() - began, self.sent.get(timeout=PATIENCE)
        assert count == sent, f"{count} bytes arrived instead of {sent}"
        return Result(count / MIB / elapsed, (trial.cpu_seconds() - cpu) / (count / MIB))


def postgres(*options: str) -> Workload:
    def measure(trial: Trial) -> Result:
        cpu = trial.cpu_seconds()
        transactions, rate = pgbench(trial.port, trial.seconds, *options)
        return Result(rate, (trial.cpu_seconds() - cpu) / transactions)

    return Workload("postgres", measure)


def redis(command: str, clients: int, value_bytes: int) -> Workload:
    """The server counts the commands once all clients are connected. redis-benchmark's own rate would include haproxy's TLS handshakes."""

    def measure(trial: Trial) -> Result:
        def info() -> dict[str, int]:
            return {name: int(value) for name, value in re.findall(r"^(\w+):(\d+)\r?$", run("redis-cli", "-p", str(trial.server), "info"), re.MULTILINE)}

        run("redis-cli", "-p", str(trial.server), "set", "key:__rand_int__", "x" * value_bytes)
        wait("the end of the previous clients", lambda: info()["connected_clients"] == 1)
        options = ["-p", str(trial.port), "-t", command, "-c", str(clients), "-d", str(value_bytes), "-n", "2000000000", "-q"]
        with subprocess.Popen(["redis-benchmark", *options], stdout=subprocess.DEVNULL) as benchmark:
            try:
                wait("redis-benchmark", lambda: info()["connected_clients"] > clients)
                before, cpu = info(), trial.cpu_seconds()
                time.sleep(trial.seconds)
                after, cpu = info(), trial.cpu_seconds() - cpu
                assert benchmark.poll() is None, "redis-benchmark has failed"
            finally:
                benchmark.kill()
        commands, microseconds = (after[name] - before[name] for name in ("total_commands_processed", "server_time_usec"))
        return Result(commands / microseconds * 1e6, cpu / commands)

    return Workload("redis", measure)


def workloads(source: Source) -> dict[str, Workload]:
    return {
        "pgbench-read-1": postgres("--select-only", "--client=1"),
        "pgbench-read-8": postgres("--select-only"),
        "pgbench-write-8": postgres(),
        "pgbench-connect-8": postgres("--select-only", "--connect"),
        "redis-get-1": redis("get", 1, 100),
        "redis-get-50": redis("get", 50, 100),
        "redis-set-50-16k": redis("set", 50, 16 << 10),
        "bulk": Workload("bulk", source.download),
    }


def main() -> None:
    source = Source()
    known = workloads(source)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", metavar="QMESH", help="several binaries are numbered from 1")
    parser.add_argument("--only", nargs="+", choices=known, default=list(known), metavar="WORKLOAD", help=", ".join(known))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=1, help="the duration of one measurement")
    options = parser.parse_args()
    with Mesh() as mesh:
        starts: dict[str, Callable[[], int]] = {
            "postgres": lambda: start_postgres(mesh, "postgres"),
            "redis": lambda: start_redis(mesh),
            "bulk": lambda: source.port,
        }
        servers = {name: start() for name, start in starts.items() if any(known[one].server == name for one in options.only)}
        routes = [Route("direct", servers), haproxy(mesh, servers, "tcp")]
        for number, binary in enumerate(options.binaries, 1):
            mesh.qmesh = Path(binary).absolute()
            routes += [nodes(mesh, f"qmesh {number}", path, servers, "tcp") for path in ("unix", "quic")]
        print(HEADING)
        for name in options.only:
            compare(name, known[name], routes, options.rounds, options.seconds)


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Compares tunnels with a direct connection, and with two haproxy processes that use mutual TLS 1.3 between them.

Each binary is measured on two paths: the unencrypted Unix socket that nodes on one host use, and QUIC, which nodes on different hosts use.
The routes take turns in each round. The result is the median rate, its range, and the CPU time that the two proxies use per operation.
"""

import argparse
import os
import queue
import re
import socket
import statistics
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from programs import PATIENCE, Stage, accepts, check, free_port, pgbench, run, stage, wait

MIB = 1 << 20
HAPROXY = """
global
    maxconn 1024
    ssl-default-bind-options ssl-min-ver TLSv1.3
    ssl-default-server-options ssl-min-ver TLSv1.3
defaults
    mode tcp
    timeout connect 5s
    timeout client 1h
    timeout server 1h
"""


@dataclass
class Route:
    """A way to reach the servers. `ports` and `proxies` (process ids) are keyed by the name of the server."""

    name: str
    ports: dict[str, int] = field(default_factory=dict)
    proxies: dict[str, list[int]] = field(default_factory=dict)


@dataclass
class Trial:
    """One measurement of a workload on a route."""

    server: int
    port: int
    proxies: list[int]
    seconds: int

    def cpu_seconds(self) -> float:
        """The user and system time of the proxies so far: see proc_pid_stat(5)."""
        stats = [Path(f"/proc/{process}/stat").read_text().rsplit(")", 1)[1].split() for process in self.proxies]
        return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


@dataclass
class Result:
    per_second: float
    cpu_seconds_each: float


@dataclass
class Workload:
    server: str
    measure: Callable[[Trial], Result]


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
        check(count == sent, f"{count} bytes arrived instead of {sent}")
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
                check(benchmark.poll() is None, "redis-benchmark has failed")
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


def haproxy(here: Stage, servers: dict[str, int]) -> Route:
    """Starts two processes. Each verifies the other's certificate."""
    key = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    authority = f"{here.folder}/haproxy-ca.pem"
    run(*key, "-subj", "/CN=ca", "-out", authority, "-keyout", f"{authority}.key")
    near, between = ({name: free_port() for name in servers} for _ in range(2))
    sections = {
        "far": "listen {name}\n    bind 127.0.0.1:{between} {tls}\n    server server 127.0.0.1:{server}\n",
        "near": "listen {name}\n    bind 127.0.0.1:{near}\n    server far 127.0.0.1:{between} {tls}\n",
    }
    proxies = []
    for (end, section), ports in zip(sections.items(), (between, near), strict=True):
        pem, settings = f"{here.folder}/haproxy-{end}.pem", Path(f"{here.folder}/haproxy-{end}.cfg")
        run(*key, "-subj", f"/CN={end}", "-out", pem, "-keyout", f"{pem}.key", "-CA", authority, "-CAkey", f"{authority}.key")
        tls = f"ssl crt {pem} ca-file {authority} verify required"
        listens = [section.format(name=name, near=near[name], between=between[name], server=port, tls=tls) for name, port in servers.items()]
        settings.write_text(HAPROXY + "".join(listens))
        proxies.append(here.start(f"haproxy-{end}", "haproxy", "-db", "-f", str(settings)).pid)
        for port in ports.values():
            wait("haproxy", partial(accepts, port))
    return Route("haproxy", near, dict.fromkeys(servers, proxies))


def tunnels(here: Stage, label: str, path: str, servers: dict[str, int]) -> Route:
    """Starts a mesh of two nodes for each server, and waits until their session uses `path`."""
    route = Route(f"{label}, {path}")
    for name, port in servers.items():
        mesh, proxies = f"mesh-{len(here.running)}", []
        for command in (("expose", str(port), "--as", name), ("forward", name)):
            said = here.node(*command, "--name", command[0], mesh=mesh)
            proxies.append(here.running[-1].pid)
            if path == "quic":
                # A node on another host does not find this file either.
                os.unlink(f"{here.folder}/{mesh}/nodes/{command[0]}/socket")
        wait(f"a session on the path {path}", partial(uses_path, Path(f"{here.folder}/qmesh-{len(here.running) - 1}.log"), path))
        route.ports[name], route.proxies[name] = int(said["address"].rsplit(":", 1)[1]), proxies
    return route


def uses_path(log: Path, path: str) -> bool:
    return re.findall(r'session_up .*path="(\w+)"', log.read_text())[-1:] == [path]


def compare(name: str, workload: Workload, routes: list[Route], rounds: int, seconds: int) -> None:
    """Prints a row for each route. The first route is the direct one."""
    server, results = workload.server, {route.name: list[Result]() for route in routes}
    for turn in range(rounds):
        first = turn % len(routes)
        for route in routes[first:] + routes[:first]:
            trial = Trial(routes[0].ports[server], route.ports[server], route.proxies.get(server, []), seconds)
            results[route.name].append(workload.measure(trial))
    for route in routes:
        rates = [result.per_second for result in results[route.name]]
        rate, cpu = statistics.median(rates), statistics.median(result.cpu_seconds_each for result in results[route.name])
        ratio = rate / statistics.median(result.per_second for result in results["haproxy"])
        print(f"| {name} | {route.name} | {rate:,.0f} | {min(rates):,.0f} to {max(rates):,.0f} | {ratio:.2f} | {cpu * 1e6:,.1f} |", flush=True)


def main() -> None:
    source = Source()
    known = workloads(source)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", metavar="QMESH", help="several binaries are numbered from 1")
    parser.add_argument("--only", nargs="+", choices=known, default=list(known), metavar="WORKLOAD", help=", ".join(known))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=1, help="the duration of one measurement")
    options = parser.parse_args()
    with stage(Stage, options.binaries[0]) as here:
        starts: dict[str, Callable[[], int]] = {"postgres": lambda: here.database("postgres"), "redis": here.redis, "bulk": lambda: source.port}
        servers = {name: start() for name, start in starts.items() if any(known[one].server == name for one in options.only)}
        routes = [Route("direct", servers), haproxy(here, servers)]
        for number, binary in enumerate(options.binaries, 1):
            here.qmesh = os.path.abspath(binary)
            routes += [tunnels(here, f"qmesh {number}", path, servers) for path in ("unix", "quic")]
        print("| Workload | Route | Per second | Range | Of haproxy | Proxies' CPU time, µs |\n|---|---|---|---|---|---|")
        for name in options.only:
            compare(name, known[name], routes, options.rounds, options.seconds)


if __name__ == "__main__":
    main()

"""Routes to a server through haproxy and through qmesh, and their comparison under a workload."""

import os
import re
import statistics
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from e2e.support.mesh import Mesh
from e2e.support.ports import accepts, free_port, port_of
from e2e.support.processes import run
from e2e.support.waiting import wait

HEADING = "| Workload | Route | Per second | Range | Of haproxy | Proxies' CPU time, µs |\n|---|---|---|---|---|---|"
HAPROXY = """
global
    maxconn 1024
    ssl-default-bind-options ssl-min-ver TLSv1.3
    ssl-default-server-options ssl-min-ver TLSv1.3
defaults
    mode {mode}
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


def haproxy(mesh: Mesh, servers: dict[str, int], mode: str) -> Route:
    """Starts two processes. Each verifies the other's certificate."""
    key = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    authority = f"{mesh.folder}/haproxy-ca.pem"
    run(*key, "-subj", "/CN=ca", "-out", authority, "-keyout", f"{authority}.key")
    near, between = ({name: free_port() for name in servers} for _ in range(2))
    sections = {
        "far": "listen {name}\n    bind 127.0.0.1:{between} {tls}\n    server server 127.0.0.1:{server}\n",
        "near": "listen {name}\n    bind 127.0.0.1:{near}\n    server far 127.0.0.1:{between} {tls}\n",
    }
    proxies = []
    for (end, section), ports in zip(sections.items(), (between, near), strict=True):
        pem, settings = f"{mesh.folder}/haproxy-{end}.pem", Path(f"{mesh.folder}/haproxy-{end}.cfg")
        run(*key, "-subj", f"/CN={end}", "-out", pem, "-keyout", f"{pem}.key", "-CA", authority, "-CAkey", f"{authority}.key")
        tls = f"ssl crt {pem} ca-file {authority} verify required"
        listens = [section.format(name=name, near=near[name], between=between[name], server=port, tls=tls) for name, port in servers.items()]
        settings.write_text(HAPROXY.format(mode=mode) + "".join(listens))
        proxies.append(mesh.start(f"haproxy-{end}", "haproxy", "-db", "-f", str(settings)).pid)
        for port in ports.values():
            wait("haproxy", partial(accepts, port))
    return Route("haproxy", near, dict.fromkeys(servers, proxies))


def nodes(mesh: Mesh, label: str, path: str, servers: dict[str, int], scheme: str, *options: str) -> Route:
    """Starts a mesh of two nodes for each server, and waits until their session uses `path`."""
    route = Route(f"{label}, {path}")
    for name, port in servers.items():
        data_dir, proxies = mesh.folder / f"mesh-{len(mesh.running)}", []
        for command in (("expose", f"{scheme}://127.0.0.1:{port}", "--as", name, *options), ("forward", name)):
            node = mesh.node(*command, "--name", command[0], data_dir=data_dir)
            proxies.append(node.process.pid)
            if command[0] == "forward":
                route.ports[name] = port_of(node.read()["address"])
            if path == "quic":
                # A node on another host does not find this file either.
                os.unlink(data_dir / "nodes" / command[0] / "socket")
        wait(f"a session on the path {path}", partial(uses_path, node.log, path))
        route.proxies[name] = proxies
    return route


def uses_path(log: Path, path: str) -> bool:
    return re.findall(r'"session_up".*"path":"(\w+)"', log.read_text())[-1:] == [path]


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

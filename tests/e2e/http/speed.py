"""Measures nginx with wrk: directly, through two haproxy processes in HTTP mode with mutual TLS 1.3, and through two nodes.

Each binary is measured over the unencrypted Unix socket that nodes on one host use, and over QUIC. The routes take turns in each round.
The result is the median rate of requests, its range, and the CPU time that the two proxies use per request.
A small response has 100 bytes, and a large one 1 MiB. The number in a workload's name counts its connections.
The service has 100 routes, and haproxy none.
"""

import argparse
import os
import re
from pathlib import Path

from e2e.http.web import MIB, Web
from e2e.support.isolation import private_network
from e2e.support.processes import run
from e2e.tunnels.routes import HEADING, Result, Route, Trial, Workload, compare, haproxy, nodes

ROUTES = [f"--route=r{number}=GET /api/r{number}/{{id}}" for number in range(98)] + ["--route=small=GET /small", "--route=large=GET /large"]


def wrk(path: str, connections: int) -> Workload:
    def measure(trial: Trial) -> Result:
        cpu = trial.cpu_seconds()
        told = run("wrk", "--threads=1", f"--connections={connections}", f"--duration={trial.seconds}", "--timeout=30", f"http://127.0.0.1:{trial.port}{path}")
        count, rate = re.search(r"(\d+) requests in", told), re.search(r"Requests/sec: +([\d.]+)", told)
        assert count and rate
        assert int(count[1]) and "Non-2xx" not in told and "Socket errors" not in told, f"requests failed: {told}"
        return Result(float(rate[1]), (trial.cpu_seconds() - cpu) / int(count[1]))

    return Workload("nginx", measure)


def main() -> None:
    known = {"small-1": wrk("/small", 1), "small-64": wrk("/small", 64), "large-4": wrk("/large", 4)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", metavar="QMESH", help="several binaries are numbered from 1")
    parser.add_argument("--only", nargs="+", choices=known, default=list(known), metavar="WORKLOAD", help=", ".join(known))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=2, help="the duration of one measurement")
    options = parser.parse_args()
    with private_network(), Web() as mesh:
        (mesh.files / "large").write_bytes(os.urandom(MIB))
        servers = {"nginx": mesh.nginx()}
        routes = [Route("direct", servers), haproxy(mesh, servers, "http")]
        for number, binary in enumerate(options.binaries, 1):
            mesh.qmesh = Path(binary).absolute()
            routes += [nodes(mesh, f"qmesh {number}", path, servers, "http", *ROUTES) for path in ("unix", "quic")]
        print(HEADING)
        for name in options.only:
            compare(name, known[name], routes, options.rounds, options.seconds)


if __name__ == "__main__":
    main()

"""Measures calls in Python and Node.js beside gRPC, and their durable calls beside Rust's.

    python -m e2e.languages.speed QMESH [--seconds 2] [--rounds 3]

QMESH is the binary, with the binary `languages` beside it. Run `stage` first, and this script in a network namespace, as
`tests/long languages` does. Each system is a server and a calling program with default settings. With qmesh, each of the two has
its own node, and the nodes use mutual TLS. gRPC runs without TLS, which it does not need on loopback. Durable entities are stored
below `target`, and all are called by the same Rust program.

The systems take turns, and each figure is the median of the rounds. CPU time is that of all processes of both programs.
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from e2e.languages.programs import HERE, PATIENCE_SECONDS, STAGE, environment, running

CALLERS = 64
KEYS = 10_000
WARM_UP_SECONDS = 2


@dataclass(frozen=True)
class Load:
    name: str
    callers: int
    keys: int = 1


@dataclass(frozen=True)
class System:
    name: str
    #: The system to whose rate this one's is related.
    baseline: str
    server: list[str | Path]
    caller: list[str | Path]
    loads: list[Load]
    ready: str = "serving"


@dataclass(frozen=True)
class Result:
    rate: float
    p50_us: float
    cpu_us: float


CALLS = [Load(f"{CALLERS} callers", CALLERS), Load("one caller", 1)]
DURABLE = [Load(f"durable, {CALLERS} callers, {KEYS:,} keys", CALLERS, KEYS), Load(f"durable, {CALLERS} callers, one key", CALLERS)]


def systems(rust: Path) -> list[System]:
    python: list[str | Path] = [sys.executable, HERE / "speed_programs.py"]
    node: list[str | Path] = ["node", STAGE / "speed_programs.js"]
    load: list[str | Path] = ["env", "ROLE=load", rust]
    return [
        System("grpcio", "grpcio", [*python, "grpc_server"], [*python, "grpc_caller"], CALLS),
        System("qmesh, Python", "grpcio", [*python, "server"], [*python, "caller"], CALLS),
        System("grpc-js", "grpc-js", [*node, "grpc_server"], [*node, "grpc_caller"], CALLS),
        System("qmesh, Node.js", "grpc-js", [*node, "server"], [*node, "caller"], CALLS),
        System("qmesh, Rust", "qmesh, Rust", ["env", "ROLE=ledger", rust], load, DURABLE, ready="is running"),
        System("qmesh, Python", "qmesh, Rust", [*python, "ledger"], load, DURABLE),
        System("qmesh, Node.js", "qmesh, Rust", [*node, "ledger"], load, DURABLE),
    ]


def measure(system: System, qmesh: Path, seconds: float) -> list[Result]:
    with (
        tempfile.TemporaryDirectory(dir=STAGE) as folder,
        running(system.server, Path(folder), environment(qmesh, QMESH_NAME="server"), system.ready) as server,
    ):
        port = re.findall(r"^serving (\d+)", server.wait_until_ready())
        variables = environment(qmesh, QMESH_NAME="caller")
        caller = subprocess.Popen([*system.caller, *port], cwd=folder, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        try:
            programs = {server.process.pid, caller.pid}
            run(caller, programs, system.loads[0], WARM_UP_SECONDS)
            results = [run(caller, programs, load, seconds) for load in system.loads]
            caller.communicate(timeout=PATIENCE_SECONDS)
            return results
        finally:
            caller.kill()
            caller.wait()


def run(caller: subprocess.Popen[str], programs: set[int], load: Load, seconds: float) -> Result:
    assert caller.stdin and caller.stdout
    before = cpu_seconds(programs)
    print(load.callers, seconds, load.keys, file=caller.stdin, flush=True)
    line = caller.stdout.readline() or sys.exit(f"error: {caller.args!r} has failed")
    calls, elapsed, p50 = map(float, line.split())
    return Result(calls / elapsed, p50 * 1e6, (cpu_seconds(programs) - before) / calls * 1e6)


def cpu_seconds(programs: set[int]) -> float:
    """The CPU time of the processes, and of their children, which are the nodes."""
    ticks = 0
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = stat.read_text().rpartition(")")[2].split()
        except OSError:
            continue
        if int(stat.parent.name) in programs or int(fields[1]) in programs:
            ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("qmesh", type=Path)
    parser.add_argument("--seconds", type=float, default=2, help="the length of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    qmesh = given.qmesh.resolve()
    compared = systems(qmesh.with_name("languages"))
    results: dict[tuple[Load, str], list[Result]] = {}
    for _ in range(given.rounds):
        for system in compared:
            for load, result in zip(system.loads, measure(system, qmesh, given.seconds), strict=True):
                results.setdefault((load, system.name), []).append(result)

    def median(load: Load, name: str) -> Result:
        return Result(*(statistics.median(getattr(each, field) for each in results[load, name]) for field in ["rate", "p50_us", "cpu_us"]))

    print("| Load | System | Calls/s | Ratio | p50, µs | CPU µs per call |\n|---|---|--:|--:|--:|--:|")
    for load in CALLS + DURABLE:
        for system in (each for each in compared if load in each.loads):
            own, baseline = median(load, system.name), median(load, system.baseline)
            print(f"| {load.name} | {system.name} | {own.rate:,.0f} | {own.rate / baseline.rate:.2f} | {own.p50_us:,.0f} | {own.cpu_us:,.0f} |")
    print("\nqmesh includes both nodes and mutual TLS. gRPC runs without TLS.")


if __name__ == "__main__":
    main()

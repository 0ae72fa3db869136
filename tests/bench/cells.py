#!/usr/bin/env python3
"""Reads the output of `compare -o json`, and fails if a cell is missing, did nothing, or lost a message."""

import json
import shutil
import sys

CALLS, STREAMS = "latency calls64 calls256 calls16k", "oneway items bulk bulk-6400 oneway8 idle-session flood"
SHARED = f"{CALLS} {STREAMS} oneway-6400 items-6400 mixed-alone mixed balanced"
PLACED = "latency calls64 calls256 oneway items bulk mixed-alone mixed oneway8 balanced"
EXPECTED = {
    "qmesh": f"{SHARED} bulk-auto local local-oneway local-start idle-channel idle-service",
    "qmesh-unix": f"{CALLS} oneway items bulk mixed-alone mixed oneway8 balanced flood",
    "qmesh-tcp": "latency calls64 calls256 bulk",
    "qmesh-workers": PLACED,
    "qmesh-unix-workers": PLACED,
    "qmesh-shard": PLACED,
    "qmesh-compute": "compute compute-entities",
    "qmesh-compute-workers": "compute compute-entities",
    "qmesh-watched": "latency calls64 calls256 oneway",
    "qmesh-unrecorded": "calls64",
    "qmesh-unsampled": "calls64",
    "qmesh-sampled-1%": "calls64",
    "qmesh-sampled": "calls64",
    "qtalk": CALLS,
    "quinn-pipelined": f"{SHARED} idle-channel",
    "quinn-fewer-acks": f"{CALLS} oneway items bulk-6400 oneway8 balanced",
    "quinn-spawn": CALLS,
    "tcp-pipelined": f"{CALLS} {STREAMS}",
    "tonic-mtls": SHARED,
    "qmesh-gateway": CALLS,
    "qmesh-gateway-proto": CALLS,
    "qmesh-graphql": "calls64",
    "tarpc": CALLS,
    "ractor": "local local-oneway local-start idle-service",
    "ractor_cluster": f"{CALLS} oneway oneway8",
}


def main() -> None:
    expected = dict(EXPECTED)
    if shutil.which("nats-server"):
        expected["nats"] = f"{CALLS} oneway oneway8"
    wanted = {(system, scenario) for system, scenarios in expected.items() for scenario in scenarios.split()}
    cells = json.load(sys.stdin)
    seen = {(cell["system"], cell["scenario"]) for cell in cells}
    if seen != wanted or len(cells) != len(seen):
        sys.exit(f"missing: {sorted(wanted - seen)}, unexpected: {sorted(seen - wanted)}, {len(cells) - len(seen)} twice")
    for cell in cells:
        done = "idle_kb" if cell["scenario"].startswith("idle") else "ops_per_s"
        if not cell[done] > 0:
            sys.exit(f"it did nothing: {cell}")
        if cell.get("sent") != cell.get("received") or cell.get("order_breaks"):
            sys.exit(f"messages are lost or out of order: {cell}")
    print(f"{len(cells)} cells of {len({system for system, _ in seen})} systems")


if __name__ == "__main__":
    main()

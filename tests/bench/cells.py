#!/usr/bin/env python3
"""Reads what `compare -o json` prints, and ends with an error if a cell is missing, did nothing, or lost a message."""

import json
import shutil
import sys

CALLS, STREAMS = "S1 S2 S3 S4", "S5 S6 S7 S7-6400 S10 S11-session flood"
SHARED = f"{CALLS} {STREAMS} S5-6400 S6-6400 S9-alone S9 S12"
PLACED = "S2 S3 S5 S6 S9-alone S9 S10 S12"
EXPECTED = {
    "qmesh": f"{SHARED} S7-auto S8 S8-oneway S8-start S11-channel S11-service",
    "qmesh-unix": f"{CALLS} S5 S6 S7 S9-alone S9 S10 S12 flood",
    "qmesh-tcp": "S1 S2 S3 S7",
    "qmesh-workers": PLACED,
    "qmesh-shard": PLACED,
    "qmesh-watched": "S1 S2 S3 S5",
    "qmesh-unrecorded": "S2",
    "qmesh-unsampled": "S2",
    "qmesh-sampled-1%": "S2",
    "qmesh-sampled": "S2",
    "qtalk": CALLS,
    "quinn-pipelined": f"{SHARED} S11-channel",
    "quinn-fewer-acks": f"{CALLS} S5 S6 S7-6400 S10 S12",
    "quinn-spawn": CALLS,
    "tcp-pipelined": f"{CALLS} {STREAMS}",
    "tonic-mtls": SHARED,
    "qmesh-gateway": CALLS,
    "qmesh-gateway-proto": CALLS,
    "qmesh-graphql": "S2",
    "tarpc": CALLS,
    "ractor": "S8 S8-oneway S8-start S11-service",
    "ractor_cluster": f"{CALLS} S5 S10",
}


def main() -> None:
    expected = dict(EXPECTED)
    if shutil.which("nats-server"):
        expected["nats"] = f"{CALLS} S5 S10"
    wanted = {(system, scenario) for system, scenarios in expected.items() for scenario in scenarios.split()}
    cells = json.load(sys.stdin)
    seen = {(cell["system"], cell["scenario"]) for cell in cells}
    if seen != wanted or len(cells) != len(seen):
        sys.exit(f"missing: {sorted(wanted - seen)}, unexpected: {sorted(seen - wanted)}, {len(cells) - len(seen)} twice")
    for cell in cells:
        done = "idle_kb" if cell["scenario"].startswith("S11") else "ops_per_s"
        if not cell[done] > 0:
            sys.exit(f"it did nothing: {cell}")
        if cell.get("sent") != cell.get("received") or cell.get("order_breaks"):
            sys.exit(f"messages are lost or out of order: {cell}")
    print(f"{len(cells)} cells of {len({system for system, _ in seen})} systems")


if __name__ == "__main__":
    main()

"""Runs a program whose last line of output is a JSON report, and checks that report.

    report.py demo|swarm|gossip|scale COMMAND...
"""

import json
import subprocess
import sys
from collections.abc import Callable
from typing import Any


def require(condition: bool, problem: str) -> None:
    if not condition:
        sys.exit(problem)


def demo(report: dict[str, Any], _command: list[str]) -> None:
    require(report["verified"] is True, "the result is not verified")
    require(report["failed"] == 0, "calls failed")


def swarm(report: dict[str, Any], command: list[str]) -> None:
    require(report["failed"] == 0 and report["unaccounted"] == 0, "seeds failed")
    require(min(report[key] for key in ("faults", "calls", "one_way")) > 0, "nothing was tested")
    if "--over" not in command:
        require(report["gray_calls"] > 0, "nothing was tested under gray failures")
        require(report["mailbox_checks"] > 0, "no mailbox was queried during a handover")


def gossip(cells: list[dict[str, Any]], _command: list[str]) -> None:
    require([cell["nodes"] for cell in cells] == [10, 30], "meshes are missing")
    require(all(cell["changes_at_rest"] == 0 and cell["kill_s"] < 2 for cell in cells), "gossip is wrong or late")
    require(all(cell["churn"]["false_alarms"] == 0 for cell in cells), "a live node was declared dead under churn")


def scale(report: dict[str, Any], _command: list[str]) -> None:
    require(report["join_s"] < 60, "the nodes converge too slowly")
    require(report["kill_s"] < 1, "a killed process is detected too late")
    require(report["silent_s"] < 10, "a stopped process is detected too late")
    require(report["false_alarms"]["other"] == 0, "a running process was declared dead")


def main() -> None:
    checks: dict[str, Callable[[Any, list[str]], None]] = {"demo": demo, "swarm": swarm, "gossip": gossip, "scale": scale}
    if len(sys.argv) < 3 or sys.argv[1] not in checks:
        sys.exit(__doc__)
    command = sys.argv[2:]
    ended = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    print(ended.stdout, end="", flush=True)
    require(ended.returncode == 0, f"{command[0]} exited with {ended.returncode}")
    checks[sys.argv[1]](json.loads(ended.stdout.splitlines()[-1]), command)


if __name__ == "__main__":
    main()

"""Measures membership in meshes of real processes on this host. Each size takes about 30 s.

For each size, it starts `qmesh serve` that many times with one data directory, and follows each node's view in its log:

    join       seconds from the last start until every node lists all others
    policy     seconds from the start of `qmesh policy apply` until the last node obeys the policy
    silent     seconds from SIGSTOP until no node lists the stopped one
    recover    seconds until all views are complete again, after the nodes took turns to run a tenth of the time
    CPU        milliseconds of CPU time per second and node, at rest
    memory     resident MiB per node
    kill       seconds from SIGKILL until no node lists the killed one
    false      deaths declared of running nodes: while starting, under CPU overload, during and after the turns, and otherwise
"""

import argparse
import json
import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import Any

from e2e.support.processes import Process, Processes, run

# The timeout for all views to agree, in seconds.
PATIENCE = 150
# Busy processes per core during the CPU overload.
HOGS_PER_CORE = 8
# The nodes take turns in this many groups, each for this many seconds.
GROUPS, TURN = 10, 0.4
PHASES = ("start", "overload", "turns", "other")


def start(processes: Processes, name: str, *command: str) -> Process:
    """Starts a process that is killed without a drain at the end, and also when this program dies."""
    process = processes.start(name, "setpriv", "--pdeathsig", "KILL", *command, stdout=subprocess.DEVNULL)
    processes.stack.callback(process.kill)
    return process


class Node:
    """A process, and its view of the mesh according to its log."""

    def __init__(self, processes: Processes, command: list[str], name: str) -> None:
        self.name = name
        self.process = start(processes, name, *command, "--name", name)
        self.log = processes.stack.enter_context(processes.log(name).open("rb"))
        self.partial_line = b""
        self.has_started = False
        self.view = {self.name}
        self.changed_at = 0.0
        self.policy_at: float | None = None

    def read_log(self) -> list[str]:
        """Updates the view. Returns the nodes that were declared dead since the last call."""
        *lines, self.partial_line = (self.partial_line + self.log.read()).split(b"\n")
        assert self.process.poll() is None, f"{self.name} has exited: {lines[-3:]!r}"
        died = []
        for line in map(json.loads, lines):
            event, peer = line["fields"].get("message"), line["fields"].get("peer")
            self.has_started |= event == "started"
            if event == "policy_applied":
                self.policy_at = datetime.fromisoformat(line["timestamp"]).timestamp()
            if event == "joined":
                self.view.add(peer)
            elif event == "died":
                self.view.discard(peer)
                died.append(peer)
            else:
                continue
            self.changed_at = datetime.fromisoformat(line["timestamp"]).timestamp()
        return died

    def cpu_seconds(self) -> float:
        # Linux's id for the CPU clock of a process, which includes threads that have exited.
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def resident_mib(self) -> float:
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


class Members:
    """The nodes that should be alive."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []
        self.phase = "start"
        self.false_alarms: Counter[str] = Counter()

    def read_logs(self) -> None:
        names = {node.name for node in self.nodes}
        self.false_alarms[self.phase] += sum(peer in names for node in self.nodes for peer in node.read_log())

    def converge(self, since: float, stable: float = 0) -> float:
        """Waits until all views have been right for `stable` seconds. Returns the time from `since` until they became right."""
        names = {node.name for node in self.nodes}
        while True:
            self.read_logs()
            changed_at = max(since, *(node.changed_at for node in self.nodes))
            wrong = sum(node.view != names for node in self.nodes)
            if wrong == 0 and time.time() >= changed_at + stable:
                return round(changed_at - since, 3)
            assert time.time() < since + PATIENCE, f"after {PATIENCE} s, {wrong} of {len(names)} views are wrong or changing ({self.phase})"
            time.sleep(0.2)

    def detect(self, fault: signal.Signals, stable: float) -> tuple[Node, float]:
        """Signals a node, and measures how long the others take to declare it dead."""
        victim, since = self.nodes.pop(len(self.nodes) // 2), time.time()
        victim.process.send_signal(fault)
        return victim, self.converge(since, stable)

    def apply_policy(self, qmesh: str, folder: Path) -> float:
        (folder / "policy.toml").write_text('[service."echo.Echo"]\ntimeout = "2s"\n')
        since = time.time()
        command = [qmesh, "policy", "apply", "policy.toml", "--data-dir", "data", "--node", self.nodes[0].name]
        run(*command, cwd=folder, timeout=PATIENCE)
        self.converge(time.time(), stable=0.5)
        times = [node.policy_at for node in self.nodes if node.policy_at]
        assert len(times) == len(self.nodes), f"only {len(times)} nodes have logged the policy"
        return round(max(times) - since, 3)

    def overload(self, seconds: float) -> None:
        self.phase = "overload"
        with Processes() as hogs:
            for _ in range(HOGS_PER_CORE * len(os.sched_getaffinity(0)) if seconds else 0):
                start(hogs, "hog", "sh", "-c", "while :; do :; done")
            time.sleep(seconds)
        self.converge(time.time(), stable=2)

    def take_turns(self, seconds: float) -> float:
        self.phase = "turns"
        send(self.nodes, signal.SIGSTOP)
        for turn in range(round(seconds / TURN)):
            group = self.nodes[turn % GROUPS :: GROUPS]
            send(group, signal.SIGCONT)
            time.sleep(TURN)
            send(group, signal.SIGSTOP)
        send(self.nodes, signal.SIGCONT)
        return self.converge(time.time(), stable=5)

    def idle_cpu(self, seconds: float) -> float:
        before, since = sum(node.cpu_seconds() for node in self.nodes), time.monotonic()
        time.sleep(seconds)
        used = sum(node.cpu_seconds() for node in self.nodes) - before
        return round(1000 * used / (time.monotonic() - since) / len(self.nodes), 2)


def send(nodes: Iterable[Node], sent: signal.Signals) -> None:
    for node in nodes:
        node.process.send_signal(sent)


def measure(args: argparse.Namespace, size: int) -> dict[str, Any]:
    with Processes() as processes:
        folder, members = processes.folder, Members()
        command = [args.qmesh, "serve", "echo.Echo", "--data-dir", str(folder / "data"), "--log-format", "json"]
        command += [f"--preset={args.preset}"] if args.preset else []
        for number in range(size):
            members.nodes.append(Node(processes, command, f"node-{number}"))
            # The first node creates the CA.
            while not members.nodes[0].has_started:
                time.sleep(0.05)
                members.read_logs()
        figures: dict[str, Any] = {"nodes": size, "join_s": members.converge(time.time(), stable=3)}

        members.phase = "other"
        time.sleep(args.settle)
        figures["policy_s"] = members.apply_policy(args.qmesh, folder)
        stopped, figures["silent_s"] = members.detect(signal.SIGSTOP, stable=0)
        stopped.process.send_signal(signal.SIGCONT)
        members.nodes.append(stopped)
        members.converge(time.time(), stable=1)
        members.overload(args.overload)
        figures["recover_s"] = members.take_turns(args.overload)

        members.phase = "other"
        time.sleep(args.settle)
        figures["cpu_ms_per_s"] = members.idle_cpu(args.measure)
        figures["memory_mib"] = round(sum(node.resident_mib() for node in members.nodes) / size, 1)
        # Late reports must not bring the killed node back.
        _, figures["kill_s"] = members.detect(signal.SIGKILL, stable=3)
        return {**figures, "false_alarms": {phase: members.false_alarms[phase] for phase in PHASES}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("qmesh", type=os.path.abspath, help="the binary to measure")
    parser.add_argument("--nodes", default=[10, 30, 60, 70, 100, 200], type=lambda text: [int(size) for size in text.split(",")], help="the sizes")
    parser.add_argument("--preset", help="passed to the nodes (default: theirs, which is `lan`)")
    parser.add_argument("--overload", type=float, default=4, help="seconds of each kind of overload")
    parser.add_argument("--settle", type=float, default=0, help="seconds before the silent death and the CPU measurement; idle sessions close after 45")
    parser.add_argument("--measure", type=float, default=6, help="seconds of the CPU measurement")
    parser.add_argument("-o", choices=["table", "json"], default="table", dest="output", help="JSON has one line per size")
    args = parser.parse_args()
    if min(args.nodes) < 2 or args.measure <= 0:
        parser.error("--nodes must be at least 2, and --measure more than 0")
    if args.output == "table":
        print("| Nodes | Join s | Policy s | Silent s | Recover s | CPU ms/s | Memory MiB | Kill s | False: start, overload, turns, other |")
        print("|---" * 9 + "|")
    for size in args.nodes:
        figures = measure(args, size)
        *numbers, false_alarms = figures.values()
        row = f"| {' | '.join(map(str, numbers))} | {', '.join(map(str, false_alarms.values()))} |"
        print(json.dumps(figures) if args.output == "json" else row, flush=True)


if __name__ == "__main__":
    main()

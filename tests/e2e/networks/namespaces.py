"""Hosts in network namespaces, for scenarios with the real binary.

A program with scenarios calls `main`, and is run as `PROGRAM QMESH [SCENARIO...]`. Requires root, iproute2 and nftables. Each scenario runs
in private namespaces with no external connectivity, which are destroyed when it ends. With GOSSIP_PROTOCOLS='chitchat pulse',
each scenario runs once per protocol, at the same time.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from failures import LOG_DIRECTORIES
from failures import check as check

INSIDE = "--inside"
PATIENCE = 60
FOLDER = Path("/run/mesh")
LOG_DIRECTORIES.append(FOLDER)
# Runs a command in private namespaces. All their processes end with it, or with its parent.
ISOLATED = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--mount", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]


def wait(what: str, ready: Callable[[], object], patience: float = PATIENCE) -> float:
    """Waits until `ready` is true. Returns how many seconds that took."""
    began = time.monotonic()
    while not ready():
        check(time.monotonic() < began + patience, f"{what}: not within {patience} s")
        time.sleep(0.3)
    return time.monotonic() - began


def run(command: str | list[str]) -> str:
    """Runs a command that must succeed. A string is split on spaces."""
    words = command.split() if isinstance(command, str) else command
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
    check(done.returncode == 0, f"{' '.join(words)[:500]}: {done.stderr}{done.stdout}")
    return done.stdout


class Host:
    """A host with the address NETWORK.2 on `eth0`.

    Its router is NETWORK.1 on the device `to-NAME`: the scenario's own namespace, or another host. The host sees no other
    host's data directory, since their nodes would talk by Unix sockets.
    """

    def __init__(self, name: str, network: str, router: "Host | None" = None) -> None:
        self.name, self.ip, self.device = name, f"{network}.2", f"to-{name}"
        (FOLDER / name).mkdir()
        at_router = router.run if router else run
        run(f"ip netns add {name}")
        at_router("sysctl -qw net.ipv4.ip_forward=1")
        at_router(f"ip link add {self.device} up type veth peer name eth0 netns {name}")
        at_router(f"ip addr add {network}.1/24 dev {self.device}")
        for setting in ("link set lo up", "link set eth0 up", f"addr add {self.ip}/24 dev eth0", f"route add default via {network}.1"):
            run(f"ip -n {name} {setting}")
        wait(f"the link of {name} is up", lambda: "state UP" in run(f"ip -n {name} link show eth0"))

    def command(self, line: str) -> list[str]:
        """Returns the arguments that run a command line on this host."""
        return ["ip", "netns", "exec", self.name, "sh", "-c", f'mount --bind {FOLDER / self.name} /mnt && cd /mnt && exec "$@"', "sh", *line.split()]

    def run(self, line: str) -> str:
        return run(self.command(line))

    def ask(self, line: str) -> Any:
        """Runs a `qmesh` command, and returns its result."""
        return json.loads(self.run(f"qmesh {line} -o json"))

    def spawn(self, line: str) -> subprocess.Popen[bytes]:
        """Starts a program, whose errors go to the log of the host."""
        with open(FOLDER / f"{self.name}.log", "ab") as log:
            return subprocess.Popen(self.command(line), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)

    def start(self, line: str) -> subprocess.Popen[bytes]:
        """Starts a `qmesh` command that runs a node, and waits until the node is up."""
        process = self.spawn(f"qmesh {line} -o json")
        check(process.stdout and process.stdout.readline(), f"{line} does not start on {self.name}")
        return process

    def join(self, inviter: "Host") -> None:
        """Joins the mesh of a running host, both as a node with this host's name and as a CLI client."""
        for who in (self.name, f"ops-{self.name} --client"):
            self.run(f"qmesh join {inviter.ask(f'ca invite {who}')['token']}")

    def nodes(self) -> dict[str, Any]:
        """Returns the live nodes as seen by this host's node, by name."""
        return {node["name"]: node for node in self.ask("nodes")}

    def log(self) -> str:
        return (FOLDER / f"{self.name}.log").read_text()

    def process_ids(self) -> list[int]:
        return [int(word) for word in run(f"ip netns pids {self.name}").split()]

    def signal_all(self, number: int) -> None:
        for process in self.process_ids():
            with suppress(ProcessLookupError):
                os.kill(process, number)


def cut(one: Host, other: Host) -> None:
    """Drops the packets between two hosts, until `heal`."""
    run("nft add table ip cut")
    run("nft add chain ip cut between { type filter hook forward priority 0 ; }")
    for source, target in ((one, other), (other, one)):
        run(f"nft add rule ip cut between ip saddr {source.ip} ip daddr {target.ip} drop")


def heal() -> None:
    run("nft delete table ip cut")


def prepare(qmesh: str) -> None:
    """Sets up the namespaces of `ISOLATED`, from inside."""
    os.environ["PATH"] = f"{Path(qmesh).resolve().parent}:{os.environ['PATH']}"
    run("mount -t tmpfs tmpfs /run")
    run("ip link set lo up")
    FOLDER.mkdir()
    os.chdir(FOLDER)


def main(*scenarios: Callable[[], None], at_once: bool = False) -> None:
    """Runs the scenarios that the arguments name, or all of them. Those that mostly wait can run `at_once`."""
    named = {scenario.__name__: scenario for scenario in scenarios}
    if sys.argv[1] == INSIDE:
        prepare(sys.argv[2])
        named[sys.argv[3]]()
        return
    running = {}
    for name in sys.argv[2:] or named:
        command = [*ISOLATED, sys.executable, sys.argv[0], INSIDE, sys.argv[1], name]
        for protocol in os.environ.get("GOSSIP_PROTOCOLS", "chitchat").split():
            running[f"{name} ({protocol})"] = subprocess.Popen(command, env={**os.environ, "QMESH_GOSSIP": protocol})
        if not at_once:
            for process in running.values():
                process.wait()
    if failed := [name for name, process in running.items() if process.wait() != 0]:
        sys.exit(f"scenarios that failed: {', '.join(failed)}")

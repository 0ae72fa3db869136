"""Hosts in network namespaces, with a router between them. They need root, iproute2 and nftables.

A test has the marker `isolated` and the fixture `router`. A program calls `run_scenarios`.
"""

import ctypes
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from e2e.support import logs
from e2e.support.isolation import is_isolated, isolated
from e2e.support.paths import QMESH
from e2e.support.processes import Process, attempt, run, spawn
from e2e.support.waiting import seconds_until

INSIDE = "--inside"
FOLDER = Path("/run/mesh")

# Most polls start a command on a host, and most waits include a failure detection.
wait = partial(seconds_until, seconds=60, interval=0.3)


def run_line(line: str) -> str:
    """Runs a command that must succeed. The line is split on spaces."""
    return run(*line.split())


class Host:
    """A host with the address NETWORK.2 on `eth0`.

    Its router is NETWORK.1 on the device `to-NAME`: the scenario's own namespace, or another host. The host sees no other
    host's data directory, since their nodes would talk by Unix sockets.
    """

    def __init__(self, name: str, network: str, router: "Host | None" = None) -> None:
        self.name, self.ip, self.device = name, f"{network}.2", f"to-{name}"
        (FOLDER / name).mkdir()
        at_router = router.run if router else run_line
        run_line(f"ip netns add {name}")
        at_router("sysctl -qw net.ipv4.ip_forward=1")
        at_router(f"ip link add {self.device} up type veth peer name eth0 netns {name}")
        at_router(f"ip addr add {network}.1/24 dev {self.device}")
        for setting in ("link set lo up", "link set eth0 up", f"addr add {self.ip}/24 dev eth0", f"route add default via {network}.1"):
            run_line(f"ip -n {name} {setting}")
        wait(f"the link of {name} is up", lambda: "state UP" in run_line(f"ip -n {name} link show eth0"))

    def command(self, line: str) -> list[str]:
        """Returns the arguments that run a command line on this host."""
        return ["ip", "netns", "exec", self.name, "sh", "-c", f'mount --bind {FOLDER / self.name} /mnt && cd /mnt && exec "$@"', "sh", *line.split()]

    def run(self, line: str) -> str:
        return run(*self.command(line))

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        return attempt(*self.command(line))

    def ask(self, line: str) -> Any:
        """Runs a `qmesh` command, and returns its result."""
        return json.loads(self.run(f"qmesh {line} -o json"))

    def spawn(self, line: str) -> Process:
        """Starts a program, whose errors go to the log of the host."""
        return spawn(FOLDER / f"{self.name}.log", *self.command(line), stdout=subprocess.PIPE)

    def start(self, line: str) -> Process:
        """Starts a `qmesh` command that runs a node, and waits until the node is up."""
        process = self.spawn(f"qmesh {line} -o json")
        assert process.stdout and process.stdout.readline(), f"{line} does not start on {self.name}"
        return process

    def join(self, inviter: "Host") -> None:
        """Joins the mesh of a running host, both as a node with this host's name and as a CLI client."""
        for who in (self.name, f"ops-{self.name} --client"):
            self.run(f"qmesh join {inviter.ask(f'ca invite {who}')['token']}")

    def move(self, ip: str) -> None:
        """Replaces the host's address, which also removes its routes."""
        self.run("ip -4 addr flush dev eth0")
        self.run(f"ip addr add {ip}/24 dev eth0")
        self.ip = ip

    def nodes(self) -> dict[str, Any]:
        """Returns the live nodes as seen by this host's node, by name."""
        return {node["name"]: node for node in self.ask("nodes")}

    def log(self) -> str:
        return (FOLDER / f"{self.name}.log").read_text()

    def process_ids(self) -> list[int]:
        return [int(word) for word in run_line(f"ip netns pids {self.name}").split()]

    def signal_all(self, number: int) -> None:
        for process in self.process_ids():
            with suppress(ProcessLookupError):
                os.kill(process, number)


def enter(host: str) -> None:
    """Moves the calling thread into the network of a host."""
    with open(f"/run/netns/{host}") as namespace:
        assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0, f"cannot enter {host}"


def cut(one: Host, other: Host) -> None:
    """Drops the packets between two hosts, until `heal`."""
    run_line("nft add table ip cut")
    run_line("nft add chain ip cut between { type filter hook forward priority 0 ; }")
    for source, target in ((one, other), (other, one)):
        run_line(f"nft add rule ip cut between ip saddr {source.ip} ip daddr {target.ip} drop")


def heal() -> None:
    run_line("nft delete table ip cut")


@contextmanager
def as_router(qmesh: Path = QMESH) -> Iterator[None]:
    """Prepares the namespaces of `isolated` for hosts, and moves to `FOLDER`."""
    assert is_isolated(), "hosts need private namespaces; a test needs the marker `isolated`"
    os.environ["PATH"] = f"{qmesh.resolve().parent}:{os.environ['PATH']}"
    run_line("mount -t tmpfs tmpfs /run")
    FOLDER.mkdir()
    os.chdir(FOLDER)
    with logs.watching(FOLDER):
        yield


def run_scenarios(*scenarios: Callable[[], None]) -> None:
    """The main function of `PROGRAM QMESH [SCENARIO...]`."""
    named = {scenario.__name__: scenario for scenario in scenarios}
    if sys.argv[1] == INSIDE:
        with as_router(Path(sys.argv[2])):
            named[sys.argv[3]]()
        return
    program = sys.orig_argv[1 : len(sys.orig_argv) - len(sys.argv) + 1]
    failed = []
    for name in sys.argv[2:] or named:
        command = isolated(sys.executable, *program, INSIDE, sys.argv[1], name)
        if subprocess.call(command) != 0:
            failed.append(name)
    if failed:
        sys.exit(f"scenarios that failed: {', '.join(failed)}")

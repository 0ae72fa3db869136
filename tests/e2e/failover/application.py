"""The bank on two nodes with maps, a mailbox node, and the load, on one host."""

import json
import os
import signal
import subprocess
import time
from pathlib import Path
from typing import Any, NamedTuple

from e2e.failover.bank import ACCOUNTS, LANES, Statement, payment
from e2e.support.hosts import FOLDER, Host, run_line, wait
from e2e.support.processes import Process, python, spawn

HERE = Path(__file__).resolve().parent
BANKS = ("bank-1", "bank-2")
NODES = (*BANKS, "post")
CONSOLE = "127.0.0.1:7700"


class Confirmation(NamedTuple):
    time: float
    kind: str
    lane: int
    number: int


class Application:
    def __init__(self) -> None:
        self.host = Host("app", "10.0.100")
        self.processes: dict[str, Process] = {}
        os.environ.update(PGPASSWORD="change me")
        self.host.run("qmesh ca init --mesh bank")

    def spawn(self, name: str, *words: str, output: str = "") -> Process:
        with open(FOLDER / f"{output or name}.log", "ab") as printed:
            command = ["setsid", *self.host.command(""), *words]
            self.processes[name] = spawn(FOLDER / f"{name}.log", *command, stdout=printed.fileno())
        return self.processes[name]

    def launch(self, name: str, url: str, *flags: str) -> Process:
        """Starts a mailbox node if the name begins with `post`, and otherwise a bank."""
        if name.startswith("post"):
            return self.spawn(name, "qmesh", "mailbox", "serve", f"--name={name}", f"--postgres={url}", "--owner=*=*", "--on-stop=keep", *flags)
        console = [f"--console={CONSOLE}"] if name == BANKS[0] else []
        return self.spawn(name, *python("e2e.failover.bank"), f"--name={name}", f"--state-store={url}", "--with=maps", *console, *flags)

    def start(self, url: str, *flags: str, names: tuple[str, ...] = NODES) -> None:
        for name in names:
            self.launch(name, url, *flags)
        wait("the nodes serve", lambda: all(self.serves(name) for name in names))
        if "--await-restore" not in flags:
            wait("the nodes are ready", lambda: all(map(self.is_ready, names)))

    def serves(self, name: str) -> bool:
        assert self.processes[name].poll() is None, self.log(name)
        wanted = {"mailbox.Mailbox"} if name.startswith("post") else {"bank.Account", "bank.Pay", "replica.Maps"}
        listed = self.attempt(f"services --node {name}")
        return listed.returncode == 0 and wanted <= {each["name"] for each in json.loads(listed.stdout) if name in json.dumps(each)}

    def stop(self) -> None:
        for process in self.processes.values():
            process.terminate()
        wait("the nodes stop", lambda: not self.host.process_ids())
        self.processes.clear()

    def kill_all(self) -> None:
        # A program may start its node meanwhile.
        while self.host.process_ids():
            self.host.signal_all(signal.SIGKILL)
        self.processes.clear()

    def change_store(self, url: str) -> None:
        """Follows docs/operate/backup.md."""
        self.host.run("qmesh state pause --all")
        self.host.run("qmesh backup move")
        self.stop()
        self.start(url, "--await-restore")
        self.host.run("qmesh restore move --replace")

    def forget_stores(self) -> None:
        """Makes the stopped nodes new ones, which need not accept another store."""
        run_line(f"rm -rf {FOLDER / self.host.name}/.qmesh/nodes")

    def kill(self, name: str) -> None:
        """Kills a program and its node."""
        for process in {self.processes[name].pid, self.node_processes()[name]}:
            os.kill(process, signal.SIGKILL)
        self.processes[name].wait()

    def node_processes(self) -> dict[str, int]:
        """The process ids of the nodes, by name. A Python program would hide the restart of its node."""
        commands = {process: Path(f"/proc/{process}/cmdline").read_text().split("\0") for process in self.host.process_ids()}
        return {name: process for process, words in commands.items() for name in NODES if words[0].endswith("qmesh") and f"--name={name}" in words}

    def log(self, name: str) -> str:
        return (FOLDER / f"{name}.log").read_text()

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a `qmesh` command that may fail."""
        return self.host.attempt(f"qmesh {line} -o json")

    def call(self, method: str, key: str, **arguments: object) -> Any:
        return self.host.ask(f"call bank.Account/{method} {json.dumps(arguments, separators=(',', ':'))} --by-key {key}")

    def is_ready(self, name: str) -> bool:
        return self.attempt(f"health --node {name}").returncode == 0

    def findings(self) -> str:
        return json.dumps(json.loads(self.attempt("doctor").stdout)["findings"])

    def statements(self) -> dict[str, Statement]:
        accounts = (f"account-{number}" for number in range(ACCOUNTS))
        return {key: Statement(**self.call("statement", key)) for key in accounts}

    def entities(self, service: str) -> Any:
        return self.host.ask(f"state list {service} --limit 100000")

    def messages(self) -> dict[str, int]:
        """The number of messages in each mailbox that has any."""
        mailboxes = (mailbox for instance in self.host.ask("mailbox list") for mailbox in instance["mailboxes"])
        return {mailbox["name"]: mailbox["messages"] for mailbox in mailboxes if mailbox["messages"]}


class Load:
    """Transfers, workflows, messages and writes to maps, from the start until `finish`."""

    def __init__(self, application: Application) -> None:
        self.application = application
        (FOLDER / "confirmed.log").write_text("")
        self.process = application.spawn("load", *python("e2e.failover.load"), output="confirmed")
        self.await_progress()

    def confirmations(self) -> list[Confirmation]:
        return [Confirmation(*json.loads(line)) for line in self.application.log("confirmed").split("\n")[:-1]]

    def await_progress(self) -> float:
        """Waits until every lane confirms another operation. Returns when the last one did."""
        began = time.monotonic()

        def firsts() -> list[float]:
            assert self.process.poll() is None, self.application.log("load")
            return list({(each.kind, each.lane): each.time for each in reversed(self.confirmations()) if each.time > began}.values())

        wait("every lane confirms an operation", lambda: len(firsts()) == sum(LANES.values()))
        return max(firsts())

    def longest_pause(self, since: float) -> float:
        """The longest time between two confirmations of a lane."""
        last: dict[tuple[str, int], float] = {}
        longest = 0.0
        for each in self.confirmations():
            if each.time > since:
                longest = max(longest, each.time - last[each.kind, each.lane])
            last[each.kind, each.lane] = each.time
        return longest

    def finish(self) -> None:
        self.process.terminate()
        assert self.process.wait(60) == 0, self.application.log("load")

    def expected_statements(self) -> dict[str, Statement]:
        statements = {f"account-{number}": Statement() for number in range(ACCOUNTS)}
        for order in (payment(each.lane, each.number) for each in self.confirmations() if each.kind != "map"):
            for key, cents in ((order.payer, -order.cents), (order.payee, order.cents)):
                statements[key].cents += cents
                statements[key].bookings += 1
        return statements

    def missing_in_maps(self) -> list[Confirmation]:
        stored = [{entry["value"] for entry in self.application.host.ask(f"map list map-{lane}")} for lane in range(LANES["map"])]
        return [each for each in self.confirmations() if each.kind == "map" and each.number not in stored[each.lane]]

    def audit(self) -> None:
        """Checks that each confirmed operation has exactly one effect, once nothing is left to deliver."""
        application = self.application
        wait("the mailboxes are empty", lambda: not application.messages())
        wait("the outboxes are empty", lambda: not any(entity["due"] for entity in application.entities("bank.Account")))
        assert application.statements() == self.expected_statements()
        assert self.missing_in_maps() == []
        print(f"{len(self.confirmations())} confirmed operations have one effect each")

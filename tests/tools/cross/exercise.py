"""Runs the qmesh command of another platform: the demo, a mailbox through a kill, and a mesh with a native node.

    exercise.py NATIVE COMMAND…

NATIVE is this machine's binary. COMMAND starts the other one in the current directory, which must be empty.
`platforms` calls this in namespaces of its own, so the ports are free and no process outlives it.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from e2e.support import logs
from e2e.support.processes import attempt, run, spawn
from e2e.support.waiting import wait

#: The limit for anything that is expected to happen.
PATIENCE_SECONDS = 300
NATIVE_ADDRESS = "127.0.0.1:4433"
FOREIGN_ADDRESS = "127.0.0.1:4434"
NO_TCP = "table inet test { chain input { type filter hook input priority 0; tcp dport 4433-4434 reject; }; }"


@dataclass(frozen=True)
class Platform:
    command: list[str]
    data_dir: str

    def attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return attempt(*self.command, *arguments, "-o", "json", timeout=PATIENCE_SECONDS)

    def run(self, *arguments: str) -> list[Any]:
        """Returns the values that the command prints."""
        ended = self.attempt(*arguments, "--data-dir", self.data_dir)
        assert ended.returncode == 0, f"{arguments}: exit code {ended.returncode}\n{ended.stderr}"
        return [json.loads(line) for line in ended.stdout.splitlines()]

    @contextmanager
    def node(self, *arguments: str) -> Iterator[None]:
        """Starts a node, waits for its greeting, and kills it at the end."""
        log = Path(f"{self.data_dir}.log")
        greeting = Path(f"{self.data_dir}-output.log")
        command = [*self.command, *arguments, "--data-dir", self.data_dir, "-o", "json"]
        with greeting.open("w") as output:
            process = spawn(log, *command, stdout=output.fileno())
        try:
            wait(f"{arguments}", lambda: greeting.read_text() or process.poll() is not None, PATIENCE_SECONDS)
            assert greeting.read_text(), f"{arguments} does not start"
            yield
        finally:
            process.kill()
            process.wait()

    def take(self, mailbox: str, *options: str) -> list[str]:
        messages = self.run("mailbox", "fetch", mailbox, "--as", mailbox, "--wait", "5s", *options)
        return [message["payload"]["text"] for message in messages]


def demo(foreign: Platform) -> None:
    Path("a text.txt").write_bytes("one two twö\r\n".encode() * 3000)
    ended = foreign.attempt("demo", "a text.txt")
    assert ended.returncode == 0, f"the demo has exit code {ended.returncode}\n{ended.stderr}"
    report = json.loads(ended.stdout)
    assert report["verified"] and report["failed"] == 0, f"the demo reports {report}"
    assert "WARN" not in ended.stderr, f"the demo warns:\n{ended.stderr}"
    print("the demo verifies its result")


def mailbox_through_a_kill(foreign: Platform, native: Platform) -> None:
    serve = ["mailbox", "serve", "--name", "post"]
    texts = [f"message {number} für ada" for number in range(6)]
    with foreign.node(*serve):
        for number, text in enumerate(texts):
            foreign.run("mailbox", "send", "ada", text, "--id", str(number))
        assert foreign.take("ada", "--max", "2") == texts[:2], "the first messages differ"
        foreign.run("mailbox", "send", "bob", "last")
    with foreign.node(*serve):
        [repeated] = foreign.run("mailbox", "send", "ada", texts[0], "--id", "0")
        assert repeated["is_repeat"], "the kill has lost an id"
        assert foreign.take("ada") == texts[2:], "the kill has lost or repeated a message"
    with Platform(native.command, foreign.data_dir).node(*serve):
        assert foreign.take("bob") == ["last"], "the native node cannot read the other's store"
    print("a mailbox survives a kill, and a native node opens its store")


def mixed_mesh(foreign: Platform, native: Platform) -> None:
    """Leaves the nodes only QUIC, since a fallback would hide a broken UDP socket."""
    run("nft", "--file", "-", stdin=NO_TCP.encode())
    Path(foreign.data_dir).mkdir()
    hiding_socket = [
        "unshare",
        "--mount",
        "sh",
        "-ec",
        'mount -t tmpfs none "$0"; exec "$@"',
        foreign.data_dir,
    ]
    host = Platform([*hiding_socket, *native.command], native.data_dir)
    with host.node("serve", "echo.Echo", "--name", "native", "--listen", NATIVE_ADDRESS):
        Path(native.data_dir, "nodes/native/socket").unlink()
        native.run("ca", "issue", "guest")
        native.run("ca", "issue", "ops", "--client")
        joining = ["--cert", "guest/guest.pem", "--listen", FOREIGN_ADDRESS, "--seed", NATIVE_ADDRESS]
        with foreign.node("mailbox", "serve", *joining):
            # Each request goes to the node without the service, so it crosses between the platforms.
            via_foreign = ["--cert", "ops/ops.pem", "--node", FOREIGN_ADDRESS]
            text = "grüße " * 2000
            [reply] = foreign.run(
                "call", "echo.Echo/Say", json.dumps({"text": text}, ensure_ascii=False), *via_foreign
            )
            assert reply == text, "the echo differs"
            native.run("mailbox", "send", "ada", text)
            assert native.take("ada") == [text], "the message differs"
    events = [json.loads(line)["fields"] for line in Path("native.log").read_text().splitlines()]
    paths = {event["path"] for event in events if event["message"] == "session_up"}
    assert paths == {"quic"}, f"the sessions use {paths}"
    print("it forms one mesh with a native node")


def main() -> None:
    native = Platform([sys.argv[1]], "native")
    command = sys.argv[2:]
    mailbox_through_a_kill(Platform(command, "mail data"), native)
    mixed_mesh(Platform(command, "foreign"), native)
    demo(Platform(command, "demo"))


if __name__ == "__main__":
    with logs.watching(Path.cwd()):
        main()

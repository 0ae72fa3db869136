"""Nodes of the `qmesh` command that share a data directory, and so are one mesh."""

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from e2e.support.paths import QMESH
from e2e.support.processes import Process, Processes, Word, attempt, run


class Node:
    """A process that runs a node, and prints lines of JSON."""

    def __init__(self, process: Process, log: Path) -> None:
        self.process, self.log = process, log
        # A node prints its first line once it is up.
        self.status = self.read()

    @property
    def address(self) -> str:
        """The value of `--node` that selects this node."""
        address: str = self.status["addresses"][0]
        return address

    def read(self) -> Any:
        """Waits for the next line, such as the one that announces a port."""
        assert self.process.stdout
        line = self.process.stdout.readline()
        assert line, f"{self.process.args!r} has ended; see {self.log.name}"
        return json.loads(line)


class Mesh(Processes):
    """Starts nodes, and runs commands against them. Another `data_dir` selects another mesh in the same folder."""

    def __init__(self, qmesh: Word = QMESH) -> None:
        super().__init__()
        self.qmesh = Path(qmesh).absolute()
        self.data_dir = self.folder / "mesh"

    def command(self, *words: Word, program: str | None = None, data_dir: Word | None = None) -> list[str]:
        """The command line of `qmesh`, with JSON output, or of a program beside it such as `examples/orders`."""
        path = self.qmesh.parent / program if program else self.qmesh
        options: list[Word] = ["--data-dir", self.folder / (data_dir or self.data_dir)]
        if not program:
            options += ["-o", "json"]
        end = [*words, "--"].index("--")
        return [str(word) for word in (path, *words[:end], *options, *words[end:])]

    def node(
        self, *words: Word, data_dir: Word | None = None, variables: Mapping[str, str] | None = None
    ) -> Node:
        """Starts a command that runs a node, and waits until the node is up."""
        name = f"{len(self.running)}-{words[0]}"
        command = self.command(*words, data_dir=data_dir)
        return Node(self.start(name, *command, variables=variables, stdout=subprocess.PIPE), self.log(name))

    def spawn(
        self, *words: Word, program: str | None = None, variables: Mapping[str, str] | None = None
    ) -> Process:
        """Starts a node without waiting for it. All its output goes to its log."""
        name = f"{len(self.running)}-{Path(program or words[0]).name}"
        return self.start(name, *self.command(*words, program=program), variables=variables)

    def attempt(
        self, *words: Word, stdin: bytes = b"", timeout: float = 60
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        return attempt(
            *self.command(*words), stdin=stdin, cwd=self.folder, env=self.environment, timeout=timeout
        )

    def run(self, *words: Word, stdin: bytes = b"", timeout: float = 60) -> str:
        """Runs a command that must succeed, and returns its output."""
        return run(*self.command(*words), stdin=stdin, cwd=self.folder, env=self.environment, timeout=timeout)

    def ask(self, *words: Word) -> Any:
        """Runs a command that must succeed, and returns the one value that it prints."""
        return json.loads(self.run(*words))

"""Plays the node's part for one execution of a workflow."""

from typing import Any

import msgspec
import qmesh
from qmesh import _events
from qmesh._execution import Execution
from qmesh._workflows import definition_of


class Driver:
    """Sends events, and returns commands as plain data without the nils at their ends. It leaves out `after`."""

    def __init__(self, workflow: qmesh.Workflow[Any, Any]) -> None:
        self.execution = Execution(definition_of(workflow), "run")

    def send(self, *event: object, is_live: bool = True, is_long: bool = False) -> list[list[Any]]:
        sent = _events.decode_decide(msgspec.msgpack.encode([0, event, is_live, is_long]))
        commands = self.execution.decide(sent.event, is_live=is_live, is_long=is_long)
        decoded = msgspec.msgpack.decode(msgspec.msgpack.encode(commands))
        return [_trimmed(command) for command in decoded if command[0] != "after"]

    def start(self, input: object = None, *patches: str, is_live: bool = True) -> list[list[Any]]:
        return self.send("start", input, 1, patches, is_live=is_live)

    def done(self, operation: int, value: object = None, *, is_live: bool = True) -> list[list[Any]]:
        return self.send("done", operation, value, is_live=is_live)

    def stop(self, operation: int, cause: str) -> list[list[Any]]:
        return self.send("stopped", operation, cause, cause)


def driver(function: Any) -> Driver:
    return Driver(qmesh.workflow("test.Flow")(function))


def names(commands: list[list[Any]]) -> list[str]:
    """Such as `step charge`, or `cancel 0`."""
    return [f"{command[0]} {command[1]}" if len(command) > 1 else command[0] for command in commands]


def reason(commands: list[list[Any]]) -> str:
    """Why the commands block the run."""
    [[kind, message]] = commands
    assert kind == "block"
    return str(message)


def _trimmed(command: list[Any]) -> list[Any]:
    while command[-1] is None:
        command.pop()
    return command

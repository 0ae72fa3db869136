"""Handles the invocations of a workflow: decisions at once, and attempts of steps in tasks."""

import asyncio

import msgspec

from . import _events, _frames
from ._attempts import run_attempt
from ._connection import Connection
from ._execution import Execution
from ._flow_loop import Blocked
from ._invocation import Invocation, Offer
from ._steps import Step
from ._workflows import Definition


class WorkflowOffer(Offer):
    operation = "serve"

    def __init__(self, definition: Definition, *, skips_time: bool) -> None:
        self.module = definition.function.__module__
        self.arguments = {"service": msgspec.json.encode(definition.describe(skips_time=skips_time)).decode()}
        self._definition = definition
        self._executions: dict[int, Execution] = {}

    def invoke(self, connection: Connection, frame: _frames.Invoke) -> None:
        if frame.method == _events.DECIDE:
            self._decide(connection, frame)
        elif frame.method == _events.CLOSE:
            if execution := self._executions.pop(_events.decode_close(frame.arguments).execution, None):
                execution.close()
            connection.send((_frames.REPLY, frame.id, None, None))
        else:
            super().invoke(connection, frame)

    def release(self) -> None:
        while self._executions:
            self._executions.popitem()[1].close()

    def name(self, frame: _frames.Invoke) -> str:
        step = self._step(_events.decode_attempt(frame.arguments))
        return f"{self._definition.name}/{'step' if step is None else step.name}"

    async def handle(self, invocation: Invocation) -> None:
        sent = _events.decode_attempt(invocation.frame.arguments)
        if (step := self._step(sent)) is None:
            # The execution was closed before this task could start.
            raise asyncio.CancelledError
        await run_attempt(invocation, sent, step)

    def _step(self, sent: _events.Attempted) -> Step | None:
        execution = self._executions.get(sent.execution)
        return None if execution is None else execution.steps.get(sent.operation)

    def _decide(self, connection: Connection, frame: _frames.Invoke) -> None:
        sent = _events.decode_decide(frame.arguments)
        if isinstance(sent.event, _events.Start):
            id = _frames.decode_context(frame.context).key or ""
            self._executions[sent.execution] = Execution(self._definition, id)
        if (execution := self._executions.get(sent.execution)) is None:
            message = "the worker has dropped this execution"
            return connection.send(
                (_frames.FAILURE, frame.id, "not_executed", "unavailable", None, message, None)
            )
        commands = execution.decide(sent.event, is_live=sent.is_live, is_long=sent.is_long)
        try:
            connection.send((_frames.REPLY, frame.id, commands, None))
        except (TypeError, ValueError, OverflowError) as error:
            unsent = Blocked(f"the operations cannot be sent: {error}")
            connection.send((_frames.REPLY, frame.id, [execution.blocking(unsent)], None))
        return None

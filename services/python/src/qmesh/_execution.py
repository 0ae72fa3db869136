"""One pass of a workflow's function through a run. It turns each event into the commands that follow it."""

import asyncio
import contextvars
import os
import sysconfig
import traceback
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, cast

from msgspec import Raw

from . import _events
from ._connection import logger
from ._errors import (
    Error,
    Failure,
    InvalidValueError,
    OperationError,
    OperationTimeoutError,
    Outcome,
    RunCancelledError,
    ServiceError,
    code_of,
)
from ._flow import Flow, Restart
from ._flow_loop import Blocked, FlowFuture, FlowLoop, FlowTask
from ._invocation import shortened
from ._steps import Step

if TYPE_CHECKING:
    from ._workflows import Definition

Command = tuple[Any, ...]
#: An error's place is its innermost frame outside these directories.
_LIBRARIES = tuple(
    directory + os.sep
    for directory in (os.path.dirname(__file__), sysconfig.get_path("stdlib"), sysconfig.get_path("purelib"))
)
#: The attribute of an exception that has the number of its operation.
_OPERATION = "__qmesh_operation__"
_WOKEN = (
    "a step or another run has woken a task of the function, which a replay would not repeat; "
    "keep events, locks and queues within the function, and return a value from the step"
)


class _Operation:
    __slots__ = ("ending", "task_path", "waiter")
    waiter: FlowFuture

    def __init__(self, task_path: int) -> None:
        self.task_path = task_path
        self.ending: _events.Ending | None = None


class Execution:
    def __init__(self, definition: "Definition", id: str) -> None:
        self.definition = definition
        self.id = id
        self.version = 0
        self.loop = FlowLoop()  # type: ignore[abstract]
        #: The open steps and the compensating ones, by their numbers.
        self.steps: dict[int, Step] = {}
        self._open: dict[int, _Operation] = {}
        self._count = 0
        self._commands: list[Command] = []
        #: The outcomes and the task that the node takes the next operation to follow.
        self._after: tuple[tuple[int, ...], int] = ((), 0)
        self._recorded_patches: frozenset[str] = frozenset()
        #: Whether the function has taken or declined each name.
        self._patches: dict[str, bool] = {}
        self._is_live = False
        self._is_long = False
        #: `return`, `restart` or `fail`, once the function has ended.
        self._end: str | None = None

    def decide(self, event: _events.Start | _events.Ending, *, is_live: bool, is_long: bool) -> list[Command]:
        self._is_live = is_live
        self._is_long = is_long
        self.loop.is_silent = not is_live
        if not self.loop.is_idle():
            return [self.blocking(Blocked(_WOKEN))]
        if isinstance(event, _events.Start):
            self.version = event.version
            self._recorded_patches = frozenset(event.patches)
            self.loop.create_task(self._run(event.input), context=contextvars.Context())
        else:
            operation = self._open.pop(event.operation)
            self.steps.pop(event.operation, None)
            self._after = ((event.operation,), operation.task_path)
            operation.ending = event
            operation.waiter.set_result(None)
        self.loop.run_until_idle()
        if self._end is not None or not self._open:
            self._check_tasks()
        if self.loop.reports:
            self._log_reports()
        commands = self._commands
        self._commands = []
        # A decision that blocks starts nothing, so the repaired code is free to differ.
        return commands if self.loop.fault is None else [self.blocking(self.loop.fault)]

    def blocking(self, error: BaseException) -> Command:
        """Logs an error, and returns the command that blocks the run with it."""
        cause = next((each for each in _leaves(error) if not _is_declared(each)), error)
        message = str(cause) if isinstance(cause, Blocked) else _summary(cause)
        message += _place(cause)
        logger.error(
            "the run %r of %s is blocked: %s", self.id, self.definition.name, message, exc_info=error
        )
        return ("block", shortened(message))

    def close(self) -> None:
        self.loop.close()
        self.steps.clear()
        self._open.clear()
        self._commands.clear()

    def issue(self, command: Command) -> None:
        self._check_caller()
        self._commands.append(command)

    def register(self, command: Command, step: Step | None) -> int:
        """Issues a command that has a number."""
        self._check_caller()
        task = asyncio.current_task()
        if isinstance(task, FlowTask) and self._after != (task.after, task.path):
            self._after = (task.after, task.path)
            self._commands.append(("after", *self._after))
        self._commands.append(command)
        number = self._count
        self._count += 1
        if step is not None:
            self.steps[number] = step
        return number

    async def perform(self, command: Command, step: Step | None = None) -> Raw:
        """Runs an operation. If its task is cancelled, it still returns a result that was not prevented."""
        if self.loop.is_closed():
            # Only a cancellation ends this. An error would make a loop that catches everything spin.
            await FlowFuture(self.loop)
        self._check_caller()
        task = cast(FlowTask, asyncio.current_task())
        if task.take_cancellation():
            raise asyncio.CancelledError
        number = self.register(command, step)
        operation = self._open[number] = _Operation(task.path)
        cancellation: asyncio.CancelledError | None = None
        while operation.ending is None:
            operation.waiter = FlowFuture(self.loop)
            try:
                await operation.waiter
            except asyncio.CancelledError as error:
                if self.loop.is_closed():
                    raise
                if cancellation is None and operation.ending is None:
                    self._commands.append(("cancel", number))
                    if step is not None:
                        step.cancel()
                cancellation = error
        task.after = (number,)
        if not isinstance(operation.ending, _events.Done):
            raise cancellation or _error_of(operation.ending)
        if cancellation is not None:
            task.defer_cancellation()
        return operation.ending.value

    def takes_patch(self, name: str, *, is_wanted: bool = True) -> bool:
        self._check_caller()
        if name not in self._patches:
            self._patches[name] = name in self._recorded_patches or (self._is_live and is_wanted)
            if self._patches[name]:
                self._commands.append(("patch", name))
        return self._patches[name]

    def is_long(self) -> bool:
        return self.takes_patch(f"long/{self._count}", is_wanted=self._is_long)

    def _check_caller(self) -> None:
        if not self.loop.is_running():
            raise RuntimeError(
                "a flow works only in its workflow's function, not in a step; return a value, and act on it there"
            )

    async def _run(self, input: Raw) -> None:
        try:
            command = await self._call_function(input)
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:
            leaves = list(_leaves(error))
            if not all(map(_is_declared, leaves)):
                self.loop.block(error)
                return
            command = _ending_of(leaves)
        self._check_tasks()
        self._end = command[0]
        self._commands.append(command)

    async def _call_function(self, input: Raw) -> Command:
        try:
            value = self.definition.input.decode_recorded(input, self.loop.refuse)
        except InvalidValueError as error:
            if self._is_live:
                return ("fail", shortened(f"the input is invalid: {error}"), None)
            self.loop.refuse(f"the recorded input no longer fits its type: {error}; accept it again")
        output = await self.definition.call(Flow(self), value)
        try:
            return ("return", self.definition.output.codec.encode(output))
        except InvalidValueError as error:
            self.loop.refuse(f"the output does not fit the function's return hint: {error}")

    def _check_tasks(self) -> None:
        """Finds the exceptions that asyncio would only log, or drop as `gather` does after its first one."""
        for task in self.loop.take_ended_tasks():
            is_unobserved = task.is_unobserved
            if task.cancelled() or (error := task.exception()) is None:
                continue
            if all(map(_is_declared, _leaves(error))):
                if is_unobserved and self._end is None:
                    self.loop.reports.append(
                        {"message": "nothing has awaited a failed task", "exception": error}
                    )
            elif is_unobserved or self._end == "fail":
                self.loop.block(error)

    def _log_reports(self) -> None:
        reports = self.loop.reports
        self.loop.reports = []
        for report in reports if self._is_live and self.loop.fault is None else ():
            message = report["message"]
            logger.warning(
                "the run %r of %s: %s",
                self.id,
                self.definition.name,
                message,
                exc_info=report.get("exception"),
            )


def _error_of(ending: _events.Stopped | _events.Rejected | _events.Failed) -> Exception:
    error: Exception
    if isinstance(ending, _events.Rejected):
        error = ServiceError(code_of(ending.code), ending.message, ending.value)
    elif isinstance(ending, _events.Failed):
        error = Failure(code_of(ending.code), ending.message, cast(Outcome, ending.outcome), ending.reason)
    elif ending.cause == "cancelled":
        error = RunCancelledError(ending.message)
    elif ending.cause == "timeout":
        error = OperationTimeoutError(ending.message)
    else:
        error = OperationError(ending.message, is_permanent=ending.cause == "permanent")
    setattr(error, _OPERATION, ending.operation)
    return error


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _leaves(each)
    else:
        yield error


def _is_declared(error: BaseException) -> bool:
    return isinstance(error, Error | Restart) or hasattr(error, _OPERATION)


def _ending_of(declared: list[Any]) -> Command:
    """An error prevails over a restart in another task."""
    error = next((each for each in declared if not isinstance(each, Restart)), None)
    if error is None:
        return ("restart", declared[0].input)
    return ("fail", shortened(error.message), getattr(error, _OPERATION, None))


def _summary(error: BaseException) -> str:
    """Unlike `str`, this survives a broken `__str__`."""
    return " ".join(line.strip() for line in traceback.format_exception_only(error))


def _place(error: BaseException) -> str:
    frames = traceback.extract_tb(error.__traceback__)
    own = [frame for frame in frames if not frame.filename.startswith((*_LIBRARIES, "<"))]
    # The program itself may be installed among the libraries.
    candidates = own or [frame for frame in frames if not frame.filename.startswith(_LIBRARIES[0])][:1]
    if not candidates:
        return ""
    frame = candidates[-1]
    return f" (at {os.path.basename(frame.filename)}:{frame.lineno}, in {frame.name})"

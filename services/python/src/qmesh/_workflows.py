"""Defines and declares workflows, and starts their runs."""

import base64
import functools
import inspect
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, Generic, Literal, Protocol, TypeVar, Unpack, overload

from ._analysis import docs_of, hints_of, signature_of
from ._calls import Duration, milliseconds
from ._errors import DefinitionError, InvalidValueError
from ._flow import Flow
from ._policies import positive
from ._run_values import JsonType, incoming_type, outgoing_type
from ._runs import Run, RunOptions, encoded, run_options, signal_of
from ._shapes import Definitions, Schema

Input = TypeVar("Input")
Output_co = TypeVar("Output_co", covariant=True)


@dataclass(frozen=True)
class Schedule:
    """Starts a run with this input at the times of a cron expression. The run's id is `NAME/TIME`."""

    name: str
    cron: str
    input: object = None
    _: KW_ONLY
    zone: str = "UTC"
    #: What happens if the previous run has not ended.
    overlap: Literal["skip", "wait", "cancel", "allow"] = "skip"


class Definition:
    """A workflow's function and options. Hints are resolved at first use, because they may name later classes."""

    def __init__(
        self, name: str, function: Any, options: dict[str, int], schedules: Sequence[Schedule]
    ) -> None:
        self.name = name
        self.function = function
        self._options = options
        self._schedules = schedules
        self._input_parameter = _input_parameter(function)

    @functools.cached_property
    def input(self) -> JsonType:
        hint = None if self._input_parameter is None else hints_of(self.function)[self._input_parameter]
        return incoming_type(hint, f"{self.function.__qualname__}, input")

    @functools.cached_property
    def output(self) -> JsonType:
        return outgoing_type(hints_of(self.function)["return"], f"{self.function.__qualname__}, output")

    def call(self, flow: Flow, input: object) -> Any:
        return self.function(flow) if self._input_parameter is None else self.function(flow, input)

    def describe(self, *, skips_time: bool) -> Schema:
        definitions = Definitions()
        described = {
            **self._options,
            "input": self.input.codec.shape.schema(definitions),
            "output": self.output.codec.shape.schema(definitions),
            "schedules": [self._describe_schedule(schedule) for schedule in self._schedules],
            "skips_time": skips_time,
        }
        return {
            "name": self.name,
            "docs": docs_of(self.function),
            "methods": [],
            "definitions": definitions.schemas,
            "workflow": described,
        }

    def _describe_schedule(self, schedule: Schedule) -> Schema:
        try:
            input = self.input.codec.encode(schedule.input)
            self.input.codec.decode(input)
        except InvalidValueError as error:
            raise DefinitionError(
                f"{self.name}: the input of the schedule {schedule.name} is invalid: {error}"
            ) from None
        return {
            "name": schedule.name,
            "cron": schedule.cron,
            "zone": schedule.zone,
            "overlap": schedule.overlap,
            "input": base64.b64encode(input).decode(),
        }


class Workflow(Generic[Input, Output_co]):
    """Starts runs. `@qmesh.workflow` returns one, and the constructor declares one that another program serves."""

    @overload
    def __init__(self, name: str, input: type[Input], output: type[Output_co]) -> None: ...
    @overload
    def __init__(
        self: "Workflow[Any, Any]", name: str, input: object = ..., output: object = ...
    ) -> None: ...
    def __init__(self, name: str, input: object = Any, output: object = Any) -> None:
        self.name = _checked(name)
        self._hints = input, output
        self._definition: Definition | None = None

    def __repr__(self) -> str:
        return f"<workflow {self.name}>"

    @functools.cached_property
    def _input(self) -> JsonType:
        return (
            self._definition.input
            if self._definition
            else incoming_type(self._hints[0], f"{self.name}, input")
        )

    @functools.cached_property
    def _output(self) -> JsonType:
        if self._definition:
            return self._definition.output
        return outgoing_type(self._hints[1], f"{self.name}, output", is_trusted=False)

    def run(self, id: str) -> Run[Output_co]:
        """Returns the handle of a run, without starting it."""
        return Run(self.name, id, self._output)

    async def start(self, id: str, input: Input, **options: Unpack[RunOptions]) -> Run[Output_co]:
        """Starts a run, unless it exists, and returns once it is stored. It fails if the run has another input."""
        return await self._start(id, input, {}, options)

    async def signal_with_start(
        self,
        id: str,
        input: Input,
        name: str,
        value: object = None,
        hint: object = None,
        **options: Unpack[RunOptions],
    ) -> Run[Output_co]:
        """Stores a signal. The same commit first starts a run, if none has this id or that one has ended."""
        return await self._start(id, input, {"signal": signal_of(name, value, hint)}, options)

    async def _start(
        self, id: str, input: Input, further: dict[str, Any], options: RunOptions
    ) -> Run[Output_co]:
        run = self.run(id)
        arguments = {"type": self._input.text, "input": encoded(self._input, input), **further}
        await run._operate("start_run", arguments, run_options(options))
        return run


class _Decorator(Protocol):
    @overload
    def __call__(
        self, function: Callable[[Flow, Input], Awaitable[Output_co]], /
    ) -> Workflow[Input, Output_co]: ...
    @overload
    def __call__(self, function: Callable[[Flow], Awaitable[Output_co]], /) -> Workflow[None, Output_co]: ...


def workflow(
    name: str,
    *,
    version: int = 1,
    retention: Duration | None = None,
    operations_max: int | None = None,
    concurrency: int | None = None,
    schedules: Sequence[Schedule] = (),
) -> _Decorator:
    """Makes an async function of a `Flow` and an input a workflow, which survives crashes and upgrades.

    An ended run stays for `retention`. A run is blocked when its journal has `operations_max` operations.
    `concurrency` is the default of its steps' policies.
    """
    _checked(name)
    counts = {"version": version, "operations_max": operations_max, "concurrency": concurrency}
    try:
        options = {option: positive(count, option) for option, count in counts.items() if count is not None}
    except ValueError as error:
        raise DefinitionError(f"{name}: {error}") from None
    if retention is not None:
        options["retention_ms"] = milliseconds(retention)

    def decorate(function: Any, /) -> Workflow[Any, Any]:
        defined: Workflow[Any, Any] = Workflow(name)
        defined._definition = Definition(name, function, options, tuple(schedules))
        return defined

    return decorate


def definition_of(workflow: Workflow[Any, Any]) -> Definition:
    if workflow._definition is None:
        raise DefinitionError(f"{workflow.name} is only declared; pass a function with @qmesh.workflow")
    return workflow._definition


def _checked(name: str) -> str:
    if not isinstance(name, str) or not name:
        raise DefinitionError(
            'a workflow needs the name of its service, as in @qmesh.workflow("orders.Order")'
        )
    return name


def _input_parameter(function: Any) -> str | None:
    where = getattr(function, "__qualname__", repr(function))
    if not inspect.iscoroutinefunction(inspect.unwrap(function)):
        raise DefinitionError(f"{where} must be `async def`")
    signature = signature_of(function)
    parameters = list(signature.parameters.values())
    if not 1 <= len(parameters) <= 2 or any(each.kind > each.POSITIONAL_OR_KEYWORD for each in parameters):
        raise DefinitionError(
            f"{where} must take a qmesh.Flow and at most one input; put several values into a dataclass"
        )
    if signature.return_annotation is signature.empty:
        raise DefinitionError(f"{where} needs a return type, such as `-> None`")
    if len(parameters) == 1:
        return None
    if parameters[1].annotation is signature.empty:
        raise DefinitionError(
            f"{where}: the parameter {parameters[1].name} needs a type hint; `Any` accepts all JSON"
        )
    return parameters[1].name

"""The handle through which a workflow's function acts."""

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, TypeVar, Unpack, cast, overload

import msgspec

from ._calls import Duration, milliseconds
from ._client import request_of
from ._connection import logger
from ._errors import InvalidValueError, ServiceError
from ._policies import PolicyOptions, policy_of
from ._run_values import RecordedCodec, incoming_type, outgoing_type
from ._steps import Step

if TYPE_CHECKING:
    from ._execution import Execution
    from ._workflows import Workflow

T = TypeVar("T")
Input = TypeVar("Input")
P = ParamSpec("P")
_EPOCH = datetime.fromtimestamp(0, UTC)


class Restart(BaseException):
    """Leaves the function, with the input of its next start."""

    def __init__(self, input: msgspec.Raw) -> None:
        super().__init__()
        self.input = input


class Policy:
    """Runs steps and calls with the options of `Flow.with_policy`."""

    def __init__(self, execution: "Execution", policy: dict[str, Any] | None = None) -> None:
        self._execution = execution
        self._policy = policy

    @overload
    async def step(
        self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    async def step(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    async def step(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Runs a function at least once, until it returns or raises `qmesh.Error`, and records its result.

        The result has the type of the function's return hint. A function without `async` runs in a thread.
        """
        step = Step(_checked(name), function, args, kwargs, has_result=True)
        raw = await self._execution.perform(("step", name, step.fingerprint, self._policy), step)
        codec = cast(RecordedCodec, step.codec)
        return self._read(codec.decode if raw == step.sent else codec.decode_whole, raw, name)

    async def call(
        self, name: str, method: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Calls a client's method until it has an answer, and records that. A durable entity runs it once."""
        if self._policy and self._policy.keys() & {"timeout_ms", "heartbeat_timeout_ms"}:
            raise TypeError(
                "only a step has `timeout` and `heartbeat_timeout`; give a call's timeout to qmesh.client"
            )
        request = request_of(method, args, kwargs)
        command = (
            "call",
            _checked(name),
            request.service,
            request.method,
            request.options,
            request.arguments,
            self._policy,
        )
        try:
            raw = await self._execution.perform(command)
        except ServiceError as error:
            if request.error_data is not None and error.data is not None:
                error.data = self._read(request.error_data.read, error.data, name)
            raise
        return cast(T, self._read(request.answer.decode, raw, name))

    def _read(self, decode: Callable[[Any], Any], recorded: Any, name: str) -> Any:
        try:
            return decode(recorded)
        except InvalidValueError as error:
            self._execution.loop.refuse(
                f"the recorded result of `{name}` does not fit its type: {error}; "
                "keep the old type for this run, and branch on flow.version"
            )


class Flow(Policy):
    """A run of a workflow. Its operations are recorded, and each starts when it is awaited.

    The function is replayed from that record, so it must make the same operations from the same results.
    Read clocks, random numbers and anything else from outside in a step.
    """

    @property
    def id(self) -> str:
        """The id of the run."""
        return self._execution.id

    @property
    def version(self) -> int:
        """The version of the workflow that has started or restarted the run."""
        return self._execution.version

    def with_policy(self, **options: Unpack[PolicyOptions]) -> Policy:
        """Sets the options of a step or a call, as in `flow.with_policy(attempts=5).step(…)`."""
        return Policy(self._execution, policy_of(options))

    async def sleep(self, name: str, duration: Duration) -> None:
        """Waits for this long. A sleep that has begun keeps its end, even if the code changes."""
        await self._execution.perform(("sleep", _checked(name), milliseconds(duration), False))

    async def sleep_until(self, name: str, time: datetime) -> None:
        """Waits until a time on the node's clock."""
        if time.utcoffset() is None:
            raise ValueError("the time has no zone, so it depends on the machine; give it a `tzinfo`")
        await self._execution.perform(("sleep", _checked(name), milliseconds(time - _EPOCH), True))

    async def now(self, name: str) -> datetime:
        """Records the time of the node, in UTC."""
        raw = await self._execution.perform(("now", _checked(name)))
        return _EPOCH + timedelta(milliseconds=msgspec.msgpack.decode(raw))

    @overload
    async def signal(self, name: str, hint: type[T], *, within: Duration | None = None) -> T: ...
    @overload
    async def signal(self, name: str, hint: object = ..., *, within: Duration | None = None) -> Any: ...
    async def signal(self, name: str, hint: object = Any, *, within: Duration | None = None) -> Any:
        """Takes the oldest signal with this name and type, and waits if there is none.

        After `within`, it raises `OperationTimeoutError`, which is a `TimeoutError`.
        """
        expected = incoming_type(hint, "a signal")
        command = ("signal", _checked(name), expected.text, None if within is None else milliseconds(within))
        while True:
            raw = await self._execution.perform(command)
            try:
                return expected.decode_recorded(raw, self._execution.loop.refuse)
            except InvalidValueError as error:
                logger.warning("the run %r has dropped an invalid signal `%s`: %s", self.id, name, error)

    async def child(
        self, name: str, workflow: "Workflow[Input, T]", input: Input, *, id: str | None = None
    ) -> T:
        """Starts another run, and waits for its output. Its id is `PARENT/NAME`, unless you set one."""
        encoded = workflow._input.codec.encode(input)
        command = (
            "child",
            _checked(name),
            workflow.name,
            id,
            workflow._input.text,
            encoded,
            workflow._output.text,
        )
        raw = await self._execution.perform(command)
        return cast(T, self._read(workflow._output.codec.decode, raw, name))

    def undo(
        self, name: str, method: Callable[P, Awaitable[object]], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Registers a call as a compensation. Do so after the call that it undoes."""
        request = request_of(method, args, kwargs)
        self._execution.issue(
            ("undo", _checked(name), request.service, request.method, request.options, request.arguments)
        )

    def undo_step(
        self, name: str, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Registers a step as a compensation. Do so before the step that it undoes, which may fail halfway."""
        step = Step(_checked(name), function, args, kwargs, has_result=False)
        self._execution.register(("undo_step", name), step)

    def patched(self, name: str) -> bool:
        """Whether the run takes the new code at this place. That is so unless it has passed it with the old code."""
        return self._execution.takes_patch(_checked(name))

    def is_long(self) -> bool:
        """Whether the journal is half full, so that a loop should `restart`."""
        return self._execution.is_long()

    def restart(self, input: object = None) -> NoReturn:
        """Leaves the function, and starts it again with an empty journal and the current version."""
        codec = self._execution.definition.input.codec
        try:
            encoded = codec.encode(input)
            # After the restart, an invalid input would fail the run, whose journal would be gone.
            codec.decode(encoded)
        except InvalidValueError as error:
            self._execution.loop.refuse(f"the input of flow.restart is invalid: {error}")
        raise Restart(encoded)

    def set_progress(self, value: object, hint: object = None) -> None:
        """Shows a value to callers and operators. `hint` is its type, if its class does not tell all of that."""
        progress = outgoing_type(hint or type(value), "a progress")
        self._execution.issue(("progress", progress.text, progress.codec.encode(value)))

    def set_attribute(self, name: str, value: object) -> None:
        """Sets an attribute by which operators and programs can find the run. The value becomes a string."""
        self._execution.issue(("attribute", _checked(name), str(value)))


def _checked(name: str) -> str:
    if not isinstance(name, str) or not name:
        raise TypeError(f'the first argument is a name, as in flow.sleep("pause", 60), and not {name!r}')
    return name

"""The handle through which a program signals and awaits one run of a workflow."""

import time
import uuid
from collections.abc import Mapping
from typing import Any, Generic, Literal, TypedDict, TypeVar, Unpack, cast, overload

import msgspec

from . import _worker
from ._calls import Duration, Options, Request, call, milliseconds, packed, unsendable
from ._client import UntypedClient, client, sent_options
from ._codec import UNTYPED, Codec
from ._errors import Failure, InvalidValueError, RunError, ServiceError, marked
from ._run_values import JsonType, incoming_type, outgoing_type

T = TypeVar("T")
Output_co = TypeVar("Output_co", covariant=True)
RunStatus = Literal[
    "running",
    "waiting",
    "retrying",
    "compensating",
    "blocked",
    "completed",
    "failed",
    "cancelled",
    "terminated",
]
#: A run honours such an idempotency key even after its id is reused.
_UNIQUE_KEY_PREFIX = "qmesh:"


class RunOptions(TypedDict, total=False):
    """The options of a start or a signal, as in `CallOptions`."""

    idempotency_key: str | None
    idempotency_scope: str | None
    metadata: Mapping[str, str] | None


class RunInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a run. Its times are Unix milliseconds, and its values plain JSON."""

    status: RunStatus
    #: The current operations, or why the run is retrying, is blocked or has failed.
    detail: str
    version: int
    restarts: int
    started_ms: int
    #: When it got its status.
    since_ms: int
    progress: Any = None
    output: Any = None
    attributes: dict[str, str] = {}
    #: How many signals of each name were left when the run ended.
    untaken_signals: dict[str, int] = {}


class Run(Generic[Output_co]):
    """A handle to one run. Dropping it does not affect the run."""

    def __init__(self, workflow: str, id: str, output: JsonType) -> None:
        if not isinstance(id, str):
            raise TypeError(f"the id of a run is a string, not {type(id).__name__}")
        self.workflow = workflow
        self.id = id
        self._output = output

    def __repr__(self) -> str:
        return f"<run {self.id!r} of {self.workflow}>"

    @property
    def client(self) -> UntypedClient:
        """The run's ordinary client, for `flow.call` and `after_commit`. It also has `terminate`, `retry` and `skip`."""
        return client(self.workflow, key=self.id)

    async def result(self, *, timeout: Duration | None = None) -> Output_co:
        """Waits for the run's output, through crashes and while it is blocked. Any other end raises `RunError`."""
        return cast(Output_co, await self._wait(self._output, timeout, progress=False))

    @overload
    async def progress(self, hint: type[T], *, timeout: Duration | None = None) -> T: ...
    @overload
    async def progress(self, hint: object = ..., *, timeout: Duration | None = None) -> Any: ...
    async def progress(self, hint: object = Any, *, timeout: Duration | None = None) -> Any:
        """Returns the latest progress, and waits if there is none yet."""
        return await self._wait(outgoing_type(hint, "a progress"), timeout, progress=True)

    async def status(self) -> RunInfo:
        """Describes the run."""
        return msgspec.convert(await self.client.status(), RunInfo)

    async def signal(
        self, name: str, value: object = None, hint: object = None, **options: Unpack[RunOptions]
    ) -> None:
        """Stores a signal until the run takes it. `hint` is its type, if its class does not tell all of that."""
        await self._operate("signal_run", signal_of(name, value, hint), run_options(options))

    async def cancel(self) -> None:
        """Makes the run stop and compensate. `result` waits for that."""
        await self.client.cancel()

    async def resume(self, from_: str | None = None) -> None:
        """Continues a failed run at the operations that have failed, or at the one with this name or number."""
        once = client(self.workflow, key=self.id, idempotency_key=f"{_UNIQUE_KEY_PREFIX}{uuid.uuid4().hex}")
        await once.resume(**{"from": from_})

    async def _operate(
        self, operation: str, arguments: dict[str, Any], options: Options, answer: Codec = UNTYPED
    ) -> Any:
        sent = packed({"workflow": self.workflow, "id": self.id, **arguments})
        return await call(Request("", operation, options, sent, answer))

    async def _wait(self, expected: JsonType, timeout: Duration | None, *, progress: bool) -> Any:
        deadline = None if timeout is None else time.monotonic() + milliseconds(timeout) / 1000
        while True:
            options = None if deadline is None else {"timeout_ms": milliseconds(deadline - time.monotonic())}
            try:
                return await self._operate(
                    "await_run", {"type": expected.text, "progress": progress}, options, expected.codec
                )
            except ServiceError as error:
                if error.value in ("failed", "cancelled", "terminated"):
                    raise marked(
                        RunError(error.code, error.message, error.value), is_internal=error.is_internal
                    ) from None
                raise
            except Failure as failure:
                # The run outlives this program's node, which the next call starts again.
                if failure.reason != "connection_lost" or _worker.current().is_leaving:
                    raise


def run_options(options: RunOptions) -> Options:
    known = RunOptions.__optional_keys__
    if unknown := options.keys() - known:
        raise TypeError(f"unknown option {min(unknown)!r}; the options are {', '.join(sorted(known))}")
    return sent_options(options) if options else None


def signal_of(name: str, value: object, hint: object) -> dict[str, Any]:
    signal = incoming_type(hint or type(value), "a signal")
    return {"name": name, "type": signal.text, "value": encoded(signal, value)}


def encoded(expected: JsonType, value: object) -> msgspec.Raw:
    try:
        return expected.codec.encode(value)
    except InvalidValueError as error:
        raise unsendable(error) from None

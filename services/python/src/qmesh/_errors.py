"""Status codes and exceptions."""

import enum
from typing import Any, Literal, TypeVar, cast, overload

T = TypeVar("T")
Outcome = Literal["not_sent", "not_executed", "unknown", "answered"]


class Code(enum.IntEnum):
    """A gRPC status code."""

    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


def code_of(number: int | None) -> Code:
    return Code(number) if number is not None and 1 <= number <= 16 else Code.UNKNOWN


class Error(Exception):
    """A handler's declared error. The caller gets its code and message, and an entity commits its changes.

    The caller also gets `data`, whose type the method declares with `@qmesh.raises`.
    """

    data: Any = None
    #: A subclass may have a `data` of its own, which is not sent.
    _has_data = False

    def __init__(self, code: Code, message: str, *, data: object = None) -> None:
        super().__init__(code, message)
        self.code = Code(code)
        self.message = str(message)
        if data is not None:
            self.data = data
            self._has_data = True

    def __str__(self) -> str:
        return f"{self.code.name}: {self.message}"


class CallError(Exception):
    """A call has no result. This is no `Error`: a handler that does not catch it commits nothing."""

    code: Code
    message: str
    outcome: Outcome
    reason: str | None = None
    #: Whether the message must stay inside the mesh.
    is_internal: bool = False


def marked(error: CallError, *, is_internal: bool) -> CallError:
    error.is_internal = is_internal
    return error


class ServiceError(CallError):
    """The service has answered with its own error. `value` is that error as plain data, if the contract describes it.

    `data` is the error's data. It has the type that the client's method declares with `@qmesh.raises`, and is otherwise plain.
    """

    data: Any = None

    def __init__(self, code: Code, message: str, value: Any = None) -> None:
        super().__init__(code, message, value)
        self.code, self.message, self.value, self.outcome = code, message, value, "answered"
        if isinstance(value, dict) and "data" in value:
            self.data = value["data"]

    def __str__(self) -> str:
        return f"{self.code.name}: {self.message}"

    @overload
    def value_as(self, hint: type[T]) -> T: ...
    @overload
    def value_as(self, hint: object) -> Any: ...
    def value_as(self, hint: object) -> Any:
        """Converts `value` to a type."""
        from ._codec import codec_of

        return codec_of(hint).read(self.value)


class RunError(ServiceError):
    """A run of a workflow has ended without an output."""

    @property
    def status(self) -> Literal["failed", "cancelled", "terminated"]:
        """How it has ended."""
        return cast(Literal["failed", "cancelled", "terminated"], self.value)


class Failure(CallError):  # noqa: N818 - the name that it has in Rust and in the manual
    """A call has failed. `outcome` tells whether it may have run. `retry_after` is in seconds."""

    def __init__(self, code: Code, message: str, outcome: Outcome, reason: str, retry_after: float | None = None) -> None:
        super().__init__(code, message, outcome, reason, retry_after)
        self.code, self.message, self.outcome, self.reason, self.retry_after = code, message, outcome, reason, retry_after

    def __str__(self) -> str:
        return f"{self.message} ({self.reason}, outcome {self.outcome})"


class StreamError(CallError):
    """A stream was aborted by its sender, or on its way."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(code, message)
        self.code, self.message, self.outcome = code, message, "unknown"

    def __str__(self) -> str:
        return f"{self.code.name}: {self.message}"


class OperationError(Exception):
    """A step or a child of a workflow has failed. If the function does not catch this, its run fails and is compensated."""

    def __init__(self, message: str, *, is_permanent: bool = False) -> None:
        super().__init__(message)
        self.message = message
        #: Whether the step has raised `Error`, as opposed to using up its attempts.
        self.is_permanent = is_permanent


class OperationTimeoutError(OperationError, TimeoutError):
    """A signal, or the last attempt of a step, has timed out."""


class RunCancelledError(Exception):
    """The run of this workflow was cancelled, or has failed in another task. All its further operations raise this too."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message


class DefinitionError(TypeError):
    """A class, a method or a type hint cannot be part of a contract."""


class StartError(RuntimeError):
    """The node did not start, or it rejected a service or a consumer."""


class InvalidValueError(ValueError):
    """A value does not fit its type. `path` leads to it, such as `.items[2].count`."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(problem, path)
        self.problem, self.path = problem, path

    def __str__(self) -> str:
        return f"{self.path.removeprefix('.')}: {self.problem}" if self.path else self.problem

    def within(self, step: str) -> "InvalidValueError":
        return InvalidValueError(self.problem, step + self.path)

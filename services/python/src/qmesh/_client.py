"""Clients: objects whose methods make calls."""

import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from typing import Any, TypedDict, TypeVar, Unpack, overload

from ._calls import SCOPE, Duration, Options, Request, call, milliseconds, stream, unsendable
from ._codec import UNTYPED
from ._contract import Contract, Method, contract_of
from ._errors import InvalidValueError
from ._untyped import UntypedCodec

T = TypeVar("T")


class CallOptions(TypedDict, total=False):
    """The options of a client. None is the same as leaving one out."""

    #: Selects the entity.
    key: str | None
    #: In seconds, for all attempts together.
    timeout: Duration | None
    #: Makes a repeated call of a durable entity return its first answer.
    idempotency_key: str | None
    #: Shares idempotency keys with all callers that name this scope. Otherwise they belong to the node, the entity or the mailbox.
    idempotency_scope: str | None
    retries: int | None
    metadata: Mapping[str, str] | None
    #: The name of the node to call.
    at: str | None
    #: Fails at once if the service has no instance.
    fail_fast: bool | None
    #: Frees a handler's call from the handler's deadline.
    detached: bool | None


_OPTIONS = CallOptions.__optional_keys__
_SENT = UntypedCodec()


class TypedClient:
    """The base of the class that is made for each contract."""

    __slots__ = ("_options", "_service")

    def __init__(self, service: str, options: Options) -> None:
        self._service, self._options = service, options

    def __repr__(self) -> str:
        return f"<client of {self._service}>"

    def _request(self, method: Method, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
        try:
            arguments, upload = method.bind(args, kwargs)
        except InvalidValueError as error:
            raise unsendable(error) from None
        return Request(self._service, method.name, self._options, arguments, method.answer, upload, method.upload, method.error_data)


class UntypedMethod:
    """A method that takes keyword arguments and returns plain data. A positional argument is the stream to upload."""

    def __init__(self, service: str, name: str, options: Options) -> None:
        self._service, self._name, self._options = service, name, options

    def __call__(self, upload: Any = None, /, **arguments: Any) -> Coroutine[Any, Any, Any]:
        return call(self._request(upload, arguments))

    def stream(self, upload: Any = None, /, **arguments: Any) -> AsyncIterator[Any]:
        """Calls a method that returns a stream."""
        return stream(self._request(upload, arguments))

    def _request(self, upload: Any, arguments: dict[str, Any]) -> Request:
        if upload is not None and (isinstance(upload, str | bytes | Mapping) or not (hasattr(upload, "__aiter__") or hasattr(upload, "__iter__"))):
            raise TypeError(f"{self._service}/{self._name}: an untyped client takes arguments by name, and only a stream by position")
        try:
            return Request(self._service, self._name, self._options, _SENT.encode(arguments), UNTYPED, upload, None if upload is None else _SENT)
        except InvalidValueError as error:
            raise unsendable(error) from None


class UntypedClient:
    """Has every method, as an attribute or as `client["name"]`."""

    def __init__(self, service: str, options: Options) -> None:
        self._service, self._options = service, options

    def __getitem__(self, name: str) -> UntypedMethod:
        return UntypedMethod(self._service, name, self._options)

    def __getattr__(self, name: str) -> UntypedMethod:
        if name.startswith("_"):
            raise AttributeError(name)
        return self[name]


@overload
def client(service: str, /, **options: Unpack[CallOptions]) -> UntypedClient: ...
# `type[T]` would make mypy reject a Protocol.
@overload
def client(service: Callable[..., T], /, **options: Unpack[CallOptions]) -> T: ...
def client(service: Any, /, **options: Unpack[CallOptions]) -> Any:
    """Returns a client with the methods of a class, or an untyped one for a service's name. It is cheap, and connects at its first call."""
    sent = sent_options(options) if options else None
    if isinstance(service, str):
        if not service:
            raise ValueError("the name of the service is empty")
        return UntypedClient(service, sent)
    contract = contract_of(service)
    if contract.version is not None and (sent is None or "key" not in sent):
        raise TypeError(f"{contract.name} has entities: name one with qmesh.client({contract.cls.__name__}, key=…)")
    return _client_class(contract)(contract.name, sent)


def request_of(method: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
    """The request that a client's method would send."""
    if isinstance(method, UntypedMethod) and not args:
        return method._request(None, kwargs)
    owner, described = getattr(method, "__self__", None), getattr(method, "__qmesh_method__", None)
    if not isinstance(owner, TypedClient) or described is None or described.upload or described.download or described.one_way:
        raise TypeError("expected a client's method with one answer and no streams, then its arguments: `qmesh.client(Stock, key=sku).reserve, count=1`")
    return owner._request(described, args, kwargs)


def sent_options(options: Mapping[str, Any]) -> dict[str, Any]:
    if not options.keys() <= _OPTIONS:
        raise TypeError(f"unknown option {min(options.keys() - _OPTIONS)!r}; the options are {', '.join(sorted(_OPTIONS))}")
    sent = {name: value for name, value in options.items() if value is not None}
    if not isinstance(sent.get("key", ""), str):
        raise TypeError(f"a key is a string, not {type(sent['key']).__name__}")
    if "timeout" in sent:
        sent["timeout_ms"] = milliseconds(sent.pop("timeout"))
    if "metadata" in sent:
        sent["metadata"] = dict(sent["metadata"])
    if "idempotency_scope" in sent:
        sent.setdefault("metadata", {})[SCOPE] = sent.pop("idempotency_scope")
    return sent


@functools.cache
def _client_class(contract: Contract) -> type[TypedClient]:
    methods = {method.attribute: _caller(method) for method in contract.methods}
    return type(f"{contract.cls.__name__}Client", (TypedClient,), {"__slots__": (), **methods})


def _caller(method: Method) -> Callable[..., Any]:
    start = stream if method.download else call

    def caller(self: TypedClient, /, *args: Any, **kwargs: Any) -> Any:
        return start(self._request(method, args, kwargs))

    caller.__name__, caller.__doc__, caller.__dict__["__qmesh_method__"] = method.attribute, method.function.__doc__, method
    return caller

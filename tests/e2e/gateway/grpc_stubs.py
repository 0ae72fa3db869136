"""Makes grpcio calls from a service descriptor, without generated code."""

import os
import queue
from collections.abc import Callable, Iterator
from typing import Any

import grpc
from google.protobuf import message_factory

from e2e.support.waiting import PATIENCE


class Stub:
    """The methods of one service. A request is a dictionary of fields, and a stream of requests is an iterable of such."""

    def __init__(self, channel: grpc.Channel, service: Any) -> None:
        self.channel, self.service = channel, service

    def call(self, name: str, request: Any, **options: Any) -> Any:
        """Returns the response, or an iterator of responses."""
        method, request = self.prepare(name, request)
        return method(request, **{"timeout": PATIENCE, **options})

    def begin(self, name: str, request: Any, **options: Any) -> Any:
        """Returns the future of a call that has one response."""
        method, request = self.prepare(name, request)
        return method.future(request, **{"timeout": PATIENCE, **options})

    def prepare(self, name: str, request: Any) -> tuple[Any, Any]:
        method = self.service.methods_by_name[name]
        takes, gives = (message_factory.GetMessageClass(end) for end in (method.input_type, method.output_type))
        shape = "_".join("stream" if streams else "unary" for streams in (method.client_streaming, method.server_streaming))
        call = getattr(self.channel, shape)(f"/{self.service.full_name}/{name}", takes.SerializeToString, gives.FromString)
        return call, (takes(**fields) for fields in request) if method.client_streaming else takes(**request)


class Pipe:
    """A request stream that a test feeds one request at a time. Leaving the block ends the stream."""

    def __init__(self) -> None:
        self.requests: queue.Queue[dict[str, Any] | None] = queue.Queue()

    def __iter__(self) -> Iterator[dict[str, Any]]:
        return iter(self.requests.get, None)

    def __enter__(self) -> "Pipe":
        return self

    def __exit__(self, *_: object) -> None:
        self.requests.put(None)


def failure(call: Callable[[], object]) -> Any:
    """Returns the error of a call that must fail."""
    try:
        answer = call()
    except grpc.RpcError as error:
        return error
    raise AssertionError(f"the call has not failed: {answer!r:.200}")


def tool(name: str) -> str:
    """Returns the path of a program from the packages in package.json."""
    path = os.path.join(os.environ.get("NODE_PATH", ""), ".bin", name)
    assert os.path.exists(path), f"{name} is missing: install tests/e2e/gateway/package.json by `npm ci`, and set NODE_PATH to its node_modules"
    return path

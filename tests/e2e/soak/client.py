"""The client of one workload on one host. It calls that host's gateway, and records what happens."""

import contextlib
import http.client
import json
import time
from collections.abc import Iterable, Iterator
from typing import Any

from websockets.exceptions import WebSocketException

from e2e.soak.cluster import GATEWAY_PORT
from e2e.soak.ledger import record

# Less than the retention, so that each repeat is recognized.
REPEAT_SECONDS = 120


class CallError(Exception):
    """The mesh has answered with an error."""

    def __init__(self, text: str, outcome: str | None = None) -> None:
        super().__init__(text)
        self.may_have_run = outcome not in ("not_sent", "not_executed")


class Client:
    def __init__(self, workload: str, host: str) -> None:
        self.workload, self.host = workload, host

    def record(self, kind: str, value: object) -> None:
        record(kind, self.workload, value)

    def compare(self, confirmed: object, found: object) -> None:
        self.record("confirmed", confirmed)
        self.record("effect", found)

    @contextlib.contextmanager
    def attempt(self, effect: str | None = None) -> Iterator[None]:
        """Records and suppresses a failure, after which `effect` may exist."""
        try:
            yield
        except (CallError, OSError, http.client.HTTPException, WebSocketException) as error:
            self.record("failure", f"{self.host}: {error!r}"[:400])
            if effect and getattr(error, "may_have_run", True):
                self.record("unknown", effect)
            time.sleep(0.5)

    @contextlib.contextmanager
    def post(self, path: str, body: str | Iterable[bytes], headers: dict[str, str], port: int = GATEWAY_PORT) -> Iterator[http.client.HTTPResponse]:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=45)) as connection:
            content_type = "application/json" if isinstance(body, str) else "application/jsonl"
            connection.request("POST", f"/{path}", body, {"content-type": content_type, **headers})
            response = connection.getresponse()
            if response.status >= 300:
                raise CallError(f"{path}: {response.status} {response.read().decode()}", response.getheader("qmesh-outcome"))
            yield response

    def call(self, method: str, entity: str = "", once: str = "", /, **arguments: object) -> Any:
        headers = {name: value for name, value in (("qmesh-key", entity), ("idempotency-key", once)) if value}
        with self.post(method, json.dumps(arguments), headers) as response:
            return json.load(response)

    def repeat(self, method: str, entity: str = "", once: str = "", /, **arguments: object) -> Any:
        """Calls until it succeeds. `once` is the idempotency key."""
        end = time.monotonic() + REPEAT_SECONDS
        while time.monotonic() < end:
            with self.attempt():
                return self.call(method, entity, once, **arguments)
        raise RuntimeError(f"{method} of {entity!r} has failed for {REPEAT_SECONDS} s")

    def stream(self, method: str, body: str | Iterable[bytes]) -> Iterator[Any]:
        with self.post(method, body, {}) as response:
            for line in map(json.loads, filter(bytes.strip, response)):
                if "end" in line:
                    return
                if "error" in line:
                    raise CallError(f"{method}: {line}")
                yield line["item"]
        raise CallError(f"{method}: the stream is truncated")

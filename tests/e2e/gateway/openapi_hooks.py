"""What schemathesis needs to know about the example beyond its OpenAPI document."""

import json
from typing import Any

import schemathesis


@schemathesis.serializer("application/jsonl")
def as_it_is(_context: Any, value: Any) -> bytes:
    return value.encode(errors="replace") if isinstance(value, str) else json.dumps(value).encode()


@schemathesis.hook
def filter_body(_context: Any, body: Any) -> bool:
    """A whitespace-only body counts as no body, which OpenAPI cannot express. schemathesis would expect a rejection."""
    return not (isinstance(body, bytes) and body.isspace())


@schemathesis.hook
def before_call(_context: Any, case: Any, _arguments: Any) -> None:
    """A valid call of Count could take years."""
    if case.path == "/shop.Cart/Count" and isinstance(case.body, dict):
        for name, end in (("to", 2**32), ("every_ms", 2**16)):
            value = case.body.get(name)
            if isinstance(value, int | float) and 3 < value < end and value == int(value):
                case.body[name] = 3

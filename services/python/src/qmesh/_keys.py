"""Finds the keys that the node would turn into strings: those of a dict whose hint does not declare them."""

from typing import Any

import msgspec

from ._errors import InvalidValueError
from ._shapes import Definitions, Schema, Shape

_KINDS: dict[type, str] = {dict: "object", list: "array"}


class KeyCheck:
    def __init__(self, shape: Shape) -> None:
        definitions = Definitions()
        self._root, self._schemas = shape.schema(definitions), definitions.schemas

    def check(self, raw: msgspec.Raw) -> None:
        self._check(msgspec.msgpack.decode(raw), self._root, "")

    def _check(self, data: Any, schema: Any, path: str) -> None:
        if type(data) not in _KINDS:
            return
        schema = self._resolve(schema)
        if variants := schema.get("anyOf") or schema.get("oneOf"):
            self._check_variants(data, variants, path)
        elif schema.get("type") != _KINDS[type(data)]:
            # The node keeps a value of `Any` as it is.
            return
        elif isinstance(data, dict):
            for key, item in data.items():
                if not isinstance(key, str) and "propertyNames" not in schema:
                    raise InvalidValueError(f"the key {key!r} would be read as a string; declare the keys, as in dict[int, str]", path)
                if key in schema.get("properties", ()):
                    self._check(item, schema["properties"][key], f"{path}.{key}")
                else:
                    self._check(item, schema.get("additionalProperties"), f"{path}[{key!r}]")
        else:
            fixed = schema.get("prefixItems", ())
            for index, item in enumerate(data):
                self._check(item, fixed[index] if index < len(fixed) else schema.get("items"), f"{path}[{index}]")

    def _check_variants(self, data: Any, variants: list[Schema], path: str) -> None:
        errors = []
        for variant in map(self._resolve, variants):
            if variant.get("type") in (None, _KINDS[type(data)]):
                try:
                    self._check(data, variant, path)
                except InvalidValueError as error:
                    errors.append(error)
                else:
                    return
        if errors:
            raise errors[0]

    def _resolve(self, schema: Any) -> Schema:
        if not isinstance(schema, dict):
            return {}
        return self._resolve(self._schemas[schema["$ref"].rpartition("/")[2]]) if "$ref" in schema else schema

"""The shape of what pydantic validates. This module is imported only if a hint needs it."""

import contextlib
from collections.abc import Iterable
from decimal import Decimal
from typing import Any

import pydantic
from pydantic.json_schema import GenerateJsonSchema

from ._core_schemas import annotations, nodes, trusting_validator
from ._errors import DefinitionError, InvalidValueError
from ._hints import variant_classes
from ._shapes import INTEGER_KEYS, Definitions, Schema, Shape

_KINDS = {"any": Any, "decimal": Decimal}


class _Generator(GenerateJsonSchema):
    """Describes scalars as the package does for other types."""

    def generate(self, schema: Any, mode: Any = "validation") -> Schema:
        self._classes: dict[str, type] = {}
        return {**super().generate(schema, mode), "$classes": self._classes}

    def generate_inner(self, schema: Any) -> Schema:
        described = super().generate_inner(schema)
        if "cls" in schema:
            self._classes[schema["cls"].__name__] = schema["cls"]
        if described.get("format") == "password":
            raise TypeError("pydantic masks a secret when it writes one; use str or bytes")
        return described

    def field_title_should_be_set(self, schema: Any) -> bool:
        return False

    def int_schema(self, schema: Any) -> Schema:
        return {**super().int_schema(schema), "format": "int64"}

    def float_schema(self, schema: Any) -> Schema:
        return {**super().float_schema(schema), "format": "double"}

    def bytes_schema(self, schema: Any) -> Schema:
        return {"type": "string", "contentEncoding": "base64"}

    def decimal_schema(self, schema: Any) -> Schema:
        return {"type": "string", "format": "decimal"}

    def dict_schema(self, schema: Any) -> Schema:
        described = super().dict_schema(schema)
        return described | (INTEGER_KEYS if schema.get("keys_schema", {}).get("type") == "int" else {})

    def model_fields_schema(self, schema: Any) -> Schema:
        for name, field in schema["fields"].items():
            if field.get("validation_alias", name) != field.get("serialization_alias", name):
                raise TypeError(f"the field {name} is read and written under different names; use `alias`")
        described = super().model_fields_schema(schema)
        # A tag with a default still selects its variant.
        required = described.get("required", [])
        return described | {"required": [name for name, each in described["properties"].items() if name in required or "const" in each]}


class Model(Shape):
    is_foreign = True
    has_hooks = True

    def __init__(self, hint: Any, where: str, is_trusted: bool) -> None:
        # msgspec would write a pydantic dataclass without its aliases, and other annotated types with extensions.
        self.is_renamed = not (isinstance(hint, type) and issubclass(hint, pydantic.BaseModel))
        try:
            self._adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(hint)
            # As an item, a model is always a reference to its definition.
            self._schema = pydantic.TypeAdapter(list[hint]).json_schema(schema_generator=_Generator)
        except (TypeError, pydantic.PydanticUserError, pydantic.PydanticUndefinedAnnotation) as error:
            raise DefinitionError(f"{where}: {error}") from None
        core = self._adapter.core_schema
        self._classes = [node["cls"] for node in nodes(core) if node["type"] in ("model", "dataclass")]
        self._kinds = [_KINDS[node["type"]] for node in nodes(core) if node["type"] in _KINDS]
        self._notes = annotations(hint, self._classes)
        self._trusting = trusting_validator(core, self._classes, self._notes) if is_trusted else None
        self.has_untyped_keys = any(node["type"] == "dict" and node.get("keys_schema", {}).get("type", "any") == "any" for node in nodes(core))
        self.skips_validators = self._trusting is not None
        self.validates_input = not is_trusted and not isinstance(hint, type)

    def kinds(self) -> Iterable[Any]:
        return self._kinds

    def classes(self) -> Iterable[type]:
        return self._classes

    def unions(self) -> Iterable[frozenset[type]]:
        return map(variant_classes, self._notes)

    def schema(self, definitions: Definitions) -> Schema:
        found = self._schema.get("$defs", {})
        owners = {name: self._schema["$classes"].get(name, (self, name)) for name in found}
        new = [name for name in found if owners[name] not in definitions.names]
        for name in new:
            definitions.reserve(owners[name], name)
        references = {f"#/$defs/{name}": f"#/$defs/{definitions.names[owners[name]]}" for name in found}
        for name in new:
            definitions.schemas[definitions.names[owners[name]]] = _relink({key: each for key, each in found[name].items() if key != "title"}, references)
        return dict(_relink(self._schema["items"], references))

    def read(self, value: Any) -> Any:
        if self._trusting is not None:
            # A value in an older form needs the validators after all.
            with contextlib.suppress(pydantic.ValidationError):
                return self._trusting.validate_python(value, strict=False)
        try:
            # A strict model would reject the strings that stand for dates and UUIDs.
            return self._adapter.validate_python(value, strict=False)
        except pydantic.ValidationError as error:
            first = error.errors(include_url=False, include_input=False)[0]
            raise InvalidValueError(first["msg"], "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in first["loc"])) from None


def _relink(schema: Any, references: dict[str, str]) -> Any:
    if isinstance(schema, dict):
        return {key: _relink(each, references) for key, each in schema.items()}
    if isinstance(schema, list):
        return [_relink(each, references) for each in schema]
    return references.get(schema, schema) if isinstance(schema, str) else schema

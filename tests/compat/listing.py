"""Turns rustdoc's JSON into lines, one for each promise that a public API makes.

A later version is compatible if it still has every line. So a line also states what must not be added: the members of an exhaustive
type, and the required items of a trait. Types appear by their last path segment, because an item may move to another module or crate.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# Unstable traits, which programs cannot name.
UNSTABLE = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}


def tagged(value: Json | str) -> tuple[str, Any]:
    """The variant and the payload of one of rustdoc's enums."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def is_hidden(item: Json) -> bool:
    return {"other": "#[doc(hidden)]"} in item.get("attrs", [])


def path_of(path: Json) -> str:
    name = str(path["path"]).rsplit("::", 1)[-1]
    kind, arguments = tagged(path["args"] or "none")
    if kind == "parenthesized":
        return f"{name}({', '.join(map(type_of, arguments['inputs']))}) -> {type_of(arguments['output'])}"
    if kind != "angle_bracketed":
        return name
    listed = [type_of(value) if kind == "type" else str(value) for kind, value in map(tagged, arguments["args"])]
    for constraint in arguments["constraints"]:
        kind, value = tagged(constraint["binding"])
        listed.append(f"{constraint['name']} = {type_of(value['type']) if kind == 'equality' else bounds_of(value)}")
    return f"{name}<{', '.join(listed)}>" if listed else name


def bounds_of(bounds: list[Json]) -> str:
    def bound_of(kind: str, bound: Any) -> str:
        return "?" * (bound["modifier"] == "maybe") + path_of(bound["trait"]) if kind == "trait_bound" else str(bound)

    return " + ".join(sorted(bound_of(*tagged(bound)) for bound in bounds))


def type_of(value: Json | str | None) -> str:
    kind, inner = tagged(value or {"tuple": []})
    match kind:
        case "resolved_path":
            return path_of(inner)
        case "generic" | "primitive":
            return str(inner)
        case "tuple":
            return f"({', '.join(map(type_of, inner))})"
        case "slice":
            return f"[{type_of(inner)}]"
        case "array":
            return f"[{type_of(inner['type'])}; {inner['len']}]"
        case "borrowed_ref":
            lifetime = "'static " if inner["lifetime"] == "'static" else ""
            return f"&{lifetime}{'mut ' if inner['is_mutable'] else ''}{type_of(inner['type'])}"
        case "impl_trait":
            return f"impl {bounds_of(inner)}"
        case "dyn_trait":
            return "dyn " + " + ".join(sorted(path_of(bound["trait"]) for bound in inner["traits"]))
        case "qualified_path":
            return f"{type_of(inner['self_type'])}::{inner['name']}"
        case "function_pointer":
            return f"fn{signature_of(inner['sig'])}"
    raise ValueError(f"rustdoc has a kind of type that is not handled here: {kind}")


def signature_of(signature: Json) -> str:
    return f"({', '.join(type_of(kind) for _, kind in signature['inputs'])}) -> {type_of(signature['output'])}"


def generics_of(generics: Json) -> str:
    listed = []
    for parameter in generics["params"]:
        kind, inner = tagged(parameter["kind"])
        if kind == "type" and not inner["is_synthetic"]:
            listed.append(parameter["name"] + (f": {bounds_of(inner['bounds'])}" if inner["bounds"] else ""))
    for kind, inner in map(tagged, generics["where_predicates"]):
        if kind == "bound_predicate":
            listed.append(f"{type_of(inner['type'])}: {bounds_of(inner['bounds'])}")
    return f"<{', '.join(listed)}>" if listed else ""


class Api:
    """The crates of one workspace, whose re-exports are followed from crate to crate.

    A release promises only what it documents, but a later version may keep a promise by a hidden path.
    """

    def __init__(self, files: list[Path], *, is_release: bool) -> None:
        self.is_release = is_release
        self.crates: dict[str, Json] = {file.stem: json.loads(file.read_text()) for file in files}
        self.defined = {
            (name, summary["kind"], *summary["path"]): int(number)
            for name, crate in self.crates.items()
            for number, summary in crate["paths"].items()
            if number in crate["index"]
        }

    def lines(self) -> list[str]:
        """Members are listed under each path of their type, or for a release only under the shortest."""
        named = [found for name, crate in self.crates.items() for found in self.children(name, name, self.item(name, crate["root"]))]
        lines, seen = set(), set()
        for path, crate, item in sorted(named, key=lambda found: (not found[0].startswith("qmesh::"), found[0].count("::"), found[0])):
            lines.add(f"{path}: {tagged(item['inner'])[0]}")
            if not self.is_release or (crate, item["id"]) not in seen:
                lines.update(self.describe(path, crate, item))
            seen.add((crate, item["id"]))
        return sorted(lines)

    def item(self, crate: str, number: int) -> Json:
        item: Json = self.crates[crate]["index"][str(number)]
        return item

    def omits(self, item: Json) -> bool:
        return self.is_release and is_hidden(item)

    def resolve(self, crate: str, use: Json) -> tuple[str, Json]:
        """The target of a re-export. An item of a foreign crate has only its name."""
        if str(use["id"]) in self.crates[crate]["index"]:
            return crate, self.item(crate, use["id"])
        summary = self.crates[crate]["paths"].get(str(use["id"]), {"kind": "", "path": [""]})
        number = self.defined.get((summary["path"][0], summary["kind"], *summary["path"]))
        if number is None:
            return crate, {"id": use["id"], "inner": "re-export"}
        return summary["path"][0], self.item(summary["path"][0], number)

    def children(self, path: str, crate: str, module: Json) -> Iterator[tuple[str, str, Json]]:
        for number in module["inner"]["module"]["items"]:
            owner, item = crate, self.item(crate, number)
            name, use = item["name"], item["inner"].get("use")
            if use:
                name, (owner, item) = use["name"], self.resolve(crate, use)
            if self.omits(self.item(crate, number)) or self.omits(item):
                continue
            if use and use["is_glob"]:
                yield from self.children(path, owner, item)
                continue
            yield f"{path}::{name}", owner, item
            if tagged(item["inner"])[0] == "module":
                yield from self.children(f"{path}::{name}", owner, item)

    def describe(self, path: str, crate: str, item: Json) -> Iterator[str]:
        if self.omits(item):
            return
        kind, inner = tagged(item["inner"])
        match kind:
            case "function":
                function = f"{'async ' * inner['header']['is_async']}fn{generics_of(inner['generics'])}{signature_of(inner['sig'])}"
                yield f"{path}: {function}"
                if inner["header"]["is_const"]:
                    yield f"{path}: const fn"
            case "constant" | "static" | "assoc_const" | "type_alias":
                yield f"{path}: {type_of(inner['type'])}"
            case "assoc_type":
                yield f"{path}: type {type_of(inner['type']) if inner['type'] else bounds_of(inner['bounds'])}"
            case "struct_field":
                yield f"{path}: {type_of(inner)}"
            case "struct" | "variant" | "enum":
                yield from self.members(path, crate, item)
                for number in inner.get("impls", []):
                    yield from self.implementation(path, crate, self.item(crate, number)["inner"]["impl"])
            case "trait":
                items = [self.item(crate, number) for number in inner["items"]]
                bodies = {member["name"]: tagged(member["inner"])[1] for member in items}
                required = [name for name, body in bodies.items() if not body.get("has_body", body.get("value", body.get("type")))]
                yield f"{path}: trait{generics_of(inner['generics'])}: {bounds_of(inner['bounds'])}; requires {', '.join(sorted(required))}".rstrip()
                if inner["is_dyn_compatible"]:
                    yield f"{path}: dyn compatible"
                for member in items:
                    yield from self.describe(f"{path}::{member['name']}", crate, member)

    def members(self, path: str, crate: str, item: Json) -> Iterator[str]:
        inner = tagged(item["inner"])[1]
        shape, content = ("enum", inner) if "variants" in inner else tagged(inner["kind"])
        numbers = content if shape == "tuple" else (content or {}).get("variants", (content or {}).get("fields", []))
        has_private = None in numbers if shape == "tuple" else any(value for key, value in (content or {}).items() if key.startswith("has_stripped"))
        members = [self.item(crate, number) for number in numbers if number is not None]
        if "generics" in inner and (generics := generics_of(inner["generics"])):
            yield f"{path}: {generics}"
        if not has_private and "non_exhaustive" not in item["attrs"]:
            yield f"{path}: exactly {{{', '.join(member['name'] for member in members)}}}"
        elif "variant" in item["inner"]:
            yield f"{path}: {shape} variant"
        for member in members:
            yield from self.describe(f"{path}::{member['name']}", crate, member)

    def implementation(self, path: str, crate: str, block: Json) -> Iterator[str]:
        if block["trait"] is None:
            for member in (self.item(crate, number) for number in block["items"]):
                yield from self.describe(f"{path}::{member['name']}", crate, member)
        elif not (block["blanket_impl"] or block["is_negative"] or path_of(block["trait"]) in UNSTABLE):
            # The conditions of an auto trait name private types.
            generics = "" if block["is_synthetic"] else generics_of(block["generics"])
            yield f"{path}: impl{generics} {path_of(block['trait'])} for {type_of(block['for'])}"

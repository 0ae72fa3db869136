"""Lists the public names of the Python and npm packages, from their sources."""

import ast
import json
import re
from collections.abc import Iterator
from pathlib import Path

EXPORTED_LIST = re.compile(r"(?:type )?\{([^}]*)\}")
EXPORTED_ITEM = re.compile(r"(?:declare |async )*(?:class|const|function|interface|type) (\w+)")


def exported_names(workspace: Path) -> list[str]:
    services = workspace / "services"
    lines = list(python_names(services / "python/src/qmesh"))
    for manifest in services.glob("*/package.json"):
        lines += npm_names(manifest)
    return sorted(lines)


def python_names(package: Path) -> Iterator[str]:
    for file in package.glob("*.py"):
        module = f"{package.name}.{file.stem}".removesuffix(".__init__")
        if "._" in module:
            continue
        for statement in ast.parse(file.read_text()).body:
            match statement:
                case ast.Assign(targets=[ast.Name(id="__all__")], value=names):
                    yield from (f"{module}.{name}: Python export" for name in ast.literal_eval(names))


def npm_names(manifest: Path) -> Iterator[str]:
    package = json.loads(manifest.read_text())
    for entry, files in package["exports"].items():
        if entry == "./package.json":
            continue
        module = package["name"] + entry.removeprefix(".")
        # `dist` exists only after a build.
        source = re.sub(r"^\./dist/(\w+)\.(d\.ts|js)$", r"src/\1.ts", files.get("types", files["default"]))
        yield from (f"{module}.{name}: npm export" for name in typescript_names(manifest.parent / source))


def typescript_names(file: Path) -> Iterator[str]:
    for export in re.split(r"^export ", file.read_text(), flags=re.MULTILINE)[1:]:
        if listed := EXPORTED_LIST.match(export):
            yield from (name.split()[-1] for name in listed[1].split(",") if name.strip())
        elif item := EXPORTED_ITEM.match(export):
            yield item[1]
        else:
            raise ValueError(f"{file} has a kind of export that is not handled here: {export[:40]}")

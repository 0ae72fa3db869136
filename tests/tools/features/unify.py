"""Checks that testing one crate, and `cargo build --workspace`, reuse every dependency that `cargo test --workspace` has built.

    unify.py [--write]

Cargo selects features for the packages of each command, and builds a crate again for each selection. `--write` lists
the third-party crates that differ, with all their features, in the Cargo.toml next to this script. cargo-hakari does the
same, but does not compare the features of the workspace's own crates, which take longest to build.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

MANIFEST = Path(__file__).resolve().parent / "Cargo.toml"
MARK = "# The rest of this file is written by `tests/tools/features/unify.py --write`.\n"


class Library(NamedTuple):
    name: str
    version: str
    # Build scripts and macros have a selection of their own.
    is_for_build: bool
    is_ours: bool


def cargo(*arguments: str) -> Any:
    # The unit graph is unstable. Nothing is compiled with this variable.
    environment = os.environ | {"RUSTC_BOOTSTRAP": "1"}
    return json.loads(subprocess.check_output(["cargo", *arguments, "--quiet"], cwd=MANIFEST.parents[3], env=environment))


def features(packages: dict[str, Any], *command: str) -> dict[Library, list[str]]:
    """The libraries that a command builds as dependencies, with their features."""
    graph = cargo(*command, "-Z", "unstable-options", "--unit-graph")
    selected = {graph["units"][root]["pkg_id"] for root in graph["roots"]} if "--package" in command else set()
    found, seen, queue = {}, set(), [(root, False) for root in graph["roots"]]
    while queue:
        index, is_for_build = queue.pop()
        unit = graph["units"][index]
        kind, package = unit["target"]["kind"][0], packages[unit["pkg_id"]]
        is_for_build |= kind in ("proc-macro", "custom-build")
        if (index, is_for_build) in seen:
            continue
        seen.add((index, is_for_build))
        if unit["mode"] == "build" and kind not in ("custom-build", "bin") and unit["pkg_id"] not in selected:
            found[Library(package["name"], package["version"], is_for_build, package["source"] is None)] = unit["features"]
        queue += [(dependency["index"], is_for_build) for dependency in unit["dependencies"]]
    return found


def differences() -> dict[Library, tuple[list[str], str]]:
    """The libraries that some command builds again, with the workspace's features and that command."""
    metadata = cargo("metadata", "--format-version", "1")
    packages = {package["id"]: package for package in metadata["packages"]}
    unified = features(packages, "test", "--workspace")
    tested = [packages[member] for member in metadata["workspace_members"]]
    commands = [("test", "--package", package["name"]) for package in tested if any(target["test"] for target in package["targets"])]
    return {
        library: (unified[library], " ".join(command))
        for command in [("build", "--workspace"), *commands]
        for library, own in features(packages, *command).items()
        if own != unified[library]
    }


def write(listed: dict[Library, list[str]]) -> None:
    text = MANIFEST.read_text().partition(MARK)[0] + MARK
    for table, is_for_build in (("dependencies", False), ("build-dependencies", True)):
        # The features are those of Linux. Other systems merely build more.
        text += f"\n[target.'cfg(target_os = \"linux\")'.{table}]\n"
        for library in sorted(library for library in listed if library.is_for_build == is_for_build):
            major, minor, *_rest = library.version.split(".")
            version = f"0.{minor}" if major == "0" else major
            text += (
                f'{library.name}-{version.replace(".", "-")} = {{ package = "{library.name}", version = "{version}", '
                f"default-features = false, features = {json.dumps(listed[library])} }}\n"
            )
    MANIFEST.write_text(text)


def main() -> None:
    if sys.argv[1:] not in ([], ["--write"]):
        sys.exit(__doc__)
    if sys.argv[1:]:
        listed: dict[Library, list[str]] = {}
        write(listed)
        # A listed crate brings its dependencies into every command, so they may differ next.
        while new := {library: found[0] for library, found in differences().items() if not library.is_ours and library not in listed}:
            listed |= new
            write(listed)
    different = differences()
    for library, (wanted, command) in sorted(different.items()):
        remedy = f"add it to the dev-dependencies with {wanted}" if library.is_ours else "run tests/tools/features/unify.py --write"
        print(f"`cargo {command}` builds {library.name} {library.version} again: {remedy}")
    sys.exit(1 if different else 0)


if __name__ == "__main__":
    main()

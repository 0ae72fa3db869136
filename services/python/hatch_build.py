"""Adds the `qmesh` command to a wheel that is built in a checkout, as `pip install git+…` does."""

import os
import runpy
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


# The number of type parameters differs between versions of hatchling.
class BinaryHook(BuildHookInterface):  # type: ignore[type-arg]
    work: tempfile.TemporaryDirectory[str] | None = None

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        provider = Path(self.root).parent / "cli/release/local_binary.py"
        # An sdist has no Rust sources, and an editable installation uses QMESH_BINARY when it runs.
        if version == "editable" or not provider.is_file():
            return
        self.work = tempfile.TemporaryDirectory()
        provide = runpy.run_path(str(provider))["provide"]
        # Scripts without cargo have always got the package alone.
        binary = provide(self.metadata.version, Path(self.work.name), is_optional=True)
        if binary is None:
            return
        name = "qmesh.exe" if os.name == "nt" else "qmesh"
        build_data["force_include"][str(binary)] = f"qmesh/bin/{name}"
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        if self.work is not None:
            self.work.cleanup()

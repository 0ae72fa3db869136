"""Provides the binary for an installation from a checkout, as QMESH_BINARY and QMESH_BUILD say.

The build hook of the Python package runs this file by its path, so it imports only the standard library.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
NO_CARGO = (
    "error: the qmesh command must be built, but cargo is not on the PATH\n"
    "  install Rust from https://rustup.rs, and a C compiler\n"
    "  or set QMESH_BINARY to a qmesh binary, which is then copied\n"
    "  or set QMESH_BUILD=none, and set QMESH_BINARY when your program runs"
)


def provide(version: str, work: Path, *, is_optional: bool = False) -> Path | None:
    """Returns a binary of this version, or None if the user wants none. A new one is put below `work`.

    With `is_optional`, a user who has set neither variable and has no cargo gets none.
    """
    given = os.environ.get("QMESH_BINARY")
    build = os.environ.get("QMESH_BUILD") or None
    if build not in (None, "release", "debug", "none"):
        sys.exit(f"error: QMESH_BUILD is {build!r}, but must be release, debug or none")
    if build == "none":
        return None
    if is_optional and not (given or build or shutil.which("cargo")):
        print("warning: cargo is not on the PATH, so the package needs QMESH_BINARY when it runs", file=sys.stderr)
        return None
    if given and build:
        sys.exit(f"error: QMESH_BUILD={build} asks for a build, but QMESH_BINARY names a binary: unset one")
    return checked(given, version) if given else built(work, is_debug=build == "debug")


def checked(given: str, version: str) -> Path:
    found = shutil.which(given)
    if found is None:
        sys.exit(f"error: QMESH_BINARY is {given!r}, which is no executable file: give its absolute path")
    binary = Path(found).resolve()
    with binary.open("rb") as file:
        if file.read(2) == b"#!":
            sys.exit(f"error: QMESH_BINARY names {binary}, which is a script: name the binary that it runs")
    try:
        printed = subprocess.run([binary, "--version"], stdout=subprocess.PIPE, text=True, timeout=60).stdout
    except (OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"error: QMESH_BINARY names {binary}, which does not run on this machine: {error}")
    if printed.split()[:2] != ["qmesh", version]:
        sys.exit(f"error: QMESH_BINARY must be qmesh {version}, but {binary} reports {printed.strip()!r}")
    return binary


def built(work: Path, *, is_debug: bool) -> Path:
    cargo = shutil.which("cargo") or sys.exit(NO_CARGO)
    # Unlike that of `cargo build`, the result's path does not depend on the user's configuration of cargo.
    command = [cargo, "install", "--locked", "--path", "services/cli", "--root", str(work)]
    if is_debug:
        command.append("--debug")
    if subprocess.run(command, cwd=ROOT).returncode != 0:
        sys.exit(
            "error: cargo could not build the qmesh command; its output is above\n"
            "  check that Rust is current (`rustup update`), and that a C compiler is installed\n"
            "  or set QMESH_BINARY to a qmesh binary"
        )
    return work / "bin" / ("qmesh.exe" if os.name == "nt" else "qmesh")

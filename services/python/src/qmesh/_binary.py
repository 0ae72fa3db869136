"""Finds the `qmesh` command."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from ._errors import StartError


def path() -> Path:
    """Returns `QMESH_BINARY`, or else the binary in the package."""
    if override := os.environ.get("QMESH_BINARY"):
        found = shutil.which(override)
        if found is None:
            raise StartError(f"QMESH_BINARY is {override!r}, which is no executable file")
        return Path(found).absolute()
    bundled = Path(__file__).parent / "bin" / ("qmesh.exe" if os.name == "nt" else "qmesh")
    if not bundled.is_file():
        raise StartError(
            f"{bundled} does not exist: set QMESH_BINARY to a qmesh binary, or install this package again "
            "from qmesh's git repository or from a wheel for this platform; it is not on PyPI"
        )
    return bundled


def main() -> None:
    """The console script `qmesh`."""
    try:
        binary = path()
        if binary.resolve() == Path(sys.argv[0]).resolve():
            raise StartError("QMESH_BINARY names the Python script `qmesh`: unset it, or set it to the binary")
    except StartError as error:
        sys.exit(f"error: {error}")
    if os.name == "nt":
        sys.exit(subprocess.call([binary, *sys.argv[1:]]))
    os.execv(binary, ["qmesh", *sys.argv[1:]])

"""The release's archive and Debian package. Requires root, and the root file system of `.ci/run base`."""

import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from e2e.support.paths import QMESH, ROOT, TARGET
from e2e.support.processes import python, run

ARCHIVED = [
    "bin/qmesh",
    "share/man/man1/qmesh.1",
    "lib/systemd/system/qmesh.service",
    "share/doc/qmesh/LICENSE-MIT",
]


@pytest.fixture(scope="module")
def folder() -> Iterator[Path]:
    """Has the release files in `out`, built under a strict umask. Their build may need the network."""
    with tempfile.TemporaryDirectory() as name:
        release = [sys.executable, str(ROOT / "services/cli/release/release.py")]
        run("sh", "-c", 'umask 077 && exec "$@"', "sh", *release, "--binary", QMESH, "--out", f"{name}/out")
        yield Path(name)


def test_the_release_files_are_complete(folder: Path) -> None:
    (archive,) = folder.glob("out/*.tar.gz")
    run("sha256sum", "--check", "SHA256SUMS", cwd=folder / "out")
    packed = run("tar", "--list", "--file", archive)
    for file in ARCHIVED:
        assert re.search(rf"/{file}$", packed, re.MULTILINE), f"the archive has no {file}"


def test_the_package_installs_serves_and_leaves_nothing(folder: Path) -> None:
    run(*python("e2e.deploy.installation"), TARGET / "base", folder, timeout=300)

"""Where the repository and the built programs are."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
# The command under test. The other built programs are beside it.
QMESH = Path(os.environ.get("QMESH_BINARY", TARGET / "debug/qmesh")).absolute()
BUILT = QMESH.parent
# Lets a child process import `e2e`, and the checkout's package `qmesh`.
PYTHONPATH = f"{ROOT / 'tests'}:{ROOT / 'services/python/src'}"
# The commit of the release that this version is compatible with.
RELEASE = (ROOT / "tests/compat/commit").read_text().strip()

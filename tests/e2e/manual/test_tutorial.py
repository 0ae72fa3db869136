"""Follows docs/start/first-service.md as a reader does: installs the command, creates the project, builds it and calls it.

It runs the blocks that the page marks as run by this test, saves the page's Rust programs, and compares the output of the calls to
them. test_commands.py runs the other blocks. The project and the installed command are in a temporary directory. Cargo needs its registry.
"""

import os
import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from e2e.manual.commands import PIECE
from e2e.support.paths import ROOT

pytestmark = pytest.mark.long

PAGE = ROOT / "docs/start/first-service.md"
PROGRAMS = ("src/main.rs", "examples/total.rs")
PRELUDE = """
set -euo pipefail
trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
"""
WAIT_UNTIL_READY = "for _ in {1..60}; do qmesh health && break; sleep 0.5; done"


def steps() -> Iterator[str]:
    programs, is_marked, is_serving = list(PROGRAMS), False, False
    for piece in PIECE.finditer(PAGE.read_text()):
        if piece["directive"]:
            is_marked = piece["argument"].strip() == "tests/e2e/manual/test_tutorial.py"
            continue
        if piece["language"].startswith("rust"):
            path = Path(programs.pop(0))
            yield f"mkdir -p {path.parent}; printf %s {shlex.quote(piece['block'])} >{path}"
        elif piece["language"] == "sh" and is_marked:
            yield piece["block"]
            if piece["block"].endswith("&\n"):
                is_serving = True
                yield WAIT_UNTIL_READY
        elif piece["language"] == "console" and is_serving:
            for command, output in re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", piece["block"], re.MULTILINE):
                yield f"{command} | diff - <(printf %s {shlex.quote(output)})"
        is_marked = False
    if programs or not is_serving:
        raise ValueError(f"{PAGE} must show {' and '.join(PROGRAMS)}, and start the first")


def test_a_reader_builds_and_calls_a_first_service() -> None:
    with tempfile.TemporaryDirectory() as home:
        toolchain = {"CARGO_HOME": str(Path.home() / ".cargo"), "RUSTUP_HOME": str(Path.home() / ".rustup")}
        reader = {"HOME": home, "CARGO_INSTALL_ROOT": home, "PATH": f"{home}/bin{os.pathsep}{os.environ['PATH']}"}
        script = "\n".join([PRELUDE, *steps()])
        ended = subprocess.run(["bash", "-x", "-c", script], cwd=ROOT, env={**toolchain, **os.environ, **reader}, stdin=subprocess.DEVNULL)
    assert ended.returncode == 0

"""Runs the shell commands of the manual.

Each page runs from top to bottom in one shell, in an empty directory, and in namespaces of its own whose only interface is
loopback. That needs root. The commands are the lines of `sh` blocks, and the lines behind `$ ` in `console` blocks. A command that
ends with `&` must still run, or have succeeded, when the page ends. For 30 s after it, while it may be starting, failed commands are retried.

HTML comments, which readers do not see, add what a page takes for granted:

    <!-- run: COMMANDS -->      runs these commands here; $REPOSITORY and $BUILT name the sources and the binaries
    <!-- file: NAME -->         writes the next block into a file
    <!-- run by: PATH -->       skips the next block, because the test at PATH runs those commands
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from e2e.support.isolation import isolated
from e2e.support.paths import BUILT, ROOT

PARTS = ("start", "guides", "interop", "operate", "reference")
MANUAL = [
    ROOT / "README.md",
    ROOT / "docs/README.md",
    *(page for part in PARTS for page in sorted((ROOT / "docs" / part).glob("*.md"))),
    ROOT / "examples/polyglot/README.md",
]
PAGE_SECONDS = 150

PIECE = re.compile(r"<!-- (?P<directive>run|file|run by):\s(?P<argument>.*?)-->|^```(?P<language>[^\n]*)\n(?P<block>.*?)^```$", re.DOTALL | re.MULTILINE)

PRELUDE = r"""
set -o pipefail
__started=() __retry_until=0
__run() {
    printf '$ %s\n' "$1"
    until eval "$1"; do
        [ "$SECONDS" -lt "$__retry_until" ] || { echo "failed: $1"; exit 1; }
        sleep 0.3
    done
    __last=run
}
__start() {
    printf '$ %s\n' "$1"
    eval "$1"
    __started+=("$! $1")
    __retry_until=$((SECONDS + 30)) __last=start
}
__finish() {
    # A last command that rejects its arguments needs a moment to do so.
    [ "$__last" = run ] || sleep 2
    for __job in "${__started[@]}"; do
        kill -0 "${__job%% *}" 2>/dev/null || wait "${__job%% *}" || [ $? -gt 128 ] || { echo "failed: ${__job#* }"; exit 1; }
    done
}
"""


def name_of(page: Path) -> str:
    return str(page.relative_to(ROOT))


def commands(text: str) -> Iterator[str]:
    """Splits a script into its commands, each of which may span lines."""
    pending: list[str] = []
    for line in text.splitlines():
        if not pending and line.strip()[:1] in ("", "#"):
            continue
        pending.append(line)
        parsed = subprocess.run(["bash", "-n"], input="\n".join(pending), capture_output=True, text=True)
        if not line.endswith("\\") and not parsed.stderr:
            yield "\n".join(pending)
            pending = []
    if pending:
        raise ValueError(f"this command is incomplete: {pending[0]}")


def typed(console: str) -> str:
    """The commands of a terminal transcript, without their output."""
    return "\n".join(re.findall(r"^\$ ((?:.*\\\n)*.*)", console, re.MULTILINE))


def steps(page: Path) -> Iterator[str]:
    directive, argument = None, ""
    for piece in PIECE.finditer(page.read_text()):
        if piece["directive"] == "run":
            yield from commands(piece["argument"])
        elif piece["directive"]:
            directive, argument = piece["directive"], piece["argument"].strip()
            continue
        elif directive == "run by":
            if not (ROOT / argument).exists():
                raise ValueError(f"{page}: the test {argument} does not exist")
        elif directive == "file":
            yield f"printf %s {shlex.quote(piece['block'])} >{shlex.quote(argument)}"
        elif piece["language"] in ("sh", "console"):
            yield from commands(piece["block"] if piece["language"] == "sh" else typed(piece["block"]))
        directive = None


def follow(name: str, recipe: Iterable[str], repository: Path = ROOT) -> None:
    began = time.monotonic()
    in_background = re.compile(r"[^&]&\s*(#[^\n]*)?$")
    script = [f"{'__start' if in_background.search(step) else '__run'} {shlex.quote(step)}" for step in recipe]
    if not script:
        return
    with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryFile("w+", errors="replace") as log:
        path = os.pathsep.join([str(BUILT), str(Path(sys.executable).parent), os.environ["PATH"]])
        environment = os.environ | {"PATH": path, "HOME": directory, "REPOSITORY": str(repository), "BUILT": str(BUILT)}
        # A reader has neither variable: a page must use the packages that it installs, and their binary.
        shell = ["env", "--unset=PYTHONPATH", "--unset=QMESH_BINARY", "bash", "-c", "\n".join([PRELUDE, *script, "__finish"])]
        command = ["timeout", "--signal=KILL", str(PAGE_SECONDS), *isolated(*shell)]
        code = subprocess.run(command, cwd=directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log).returncode
        log.seek(0)
        assert code == 0, f"{name} has failed with {code}:\n{log.read()[-6000:]}"
    print(f"{name}: {len(script)} commands in {time.monotonic() - began:.1f} s")

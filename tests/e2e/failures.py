"""Ends a test program with a message when a check fails."""

import sys
from pathlib import Path
from typing import NoReturn

# A failure prints the end of each `*.log` in these directories.
LOG_DIRECTORIES: list[Path] = []


def fail(what: str) -> NoReturn:
    for directory in LOG_DIRECTORIES:
        for log in sorted(directory.glob("*.log")):
            print(f"--- {log.name}\n{log.read_text()[-4000:]}", file=sys.stderr)
    sys.exit(f"{Path(sys.argv[0]).stem}: {what}")


def check(holds: object, what: str) -> None:
    if not holds:
        fail(what)

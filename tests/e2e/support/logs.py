"""Shows the end of the processes' logs when a test or a program fails."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

LINES = 30

_folders: list[Path] = []


def tails(*folders: Path) -> str:
    """The last lines of each `*.log` in these folders, by default in all that are watched."""
    lines = []
    for folder in folders or _folders:
        for log in sorted(folder.glob("*.log")):
            lines += [f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-LINES:]]
    return "\n".join(lines)


@contextmanager
def watching(folder: Path) -> Iterator[None]:
    """Shows the logs in this folder if the block raises, or if a test fails meanwhile."""
    _folders.append(folder)
    try:
        yield
    except BaseException:
        print(tails(folder), file=sys.stderr)
        raise
    finally:
        _folders.remove(folder)

"""Reads the live heap of a process, through a library that the process preloads."""

from pathlib import Path

from e2e.support.hosts import FOLDER
from e2e.support.processes import run

LIBRARY, HEAPS = FOLDER / "heap.so", FOLDER / "heaps"


def build() -> None:
    HEAPS.mkdir()
    run("cc", "-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", f'-DHEAPS="{HEAPS}"', "-o", LIBRARY, Path(__file__).with_suffix(".c"))


def preloaded(command: str) -> str:
    return f"env LD_PRELOAD={LIBRARY} {command}"


def live_bytes(process: str) -> int:
    """Returns 0 for a process that has only just started."""
    try:
        return int((HEAPS / process).read_text() or 0)
    except FileNotFoundError:
        return 0

"""Runs the shell commands of each page, as commands.py describes. `-k guides/topics` selects a page."""

from pathlib import Path

import pytest

from e2e.manual.commands import MANUAL, follow, name_of, steps


@pytest.mark.parametrize("page", MANUAL, ids=name_of)
def test_the_commands_succeed(page: Path) -> None:
    follow(name_of(page), steps(page))

"""Runs the shell commands of the release's manual against today's programs.

The pages come from git, and run as in commands.py, with the release's sources as $REPOSITORY. A command in a `console` block must
also print what the page shows. Blocks behind `run by:` need a build or other hosts, and are left out unless released.toml names them.
"""

import re
import shlex
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from e2e.manual.commands import PARTS, follow, steps
from e2e.support.paths import RELEASE, ROOT
from e2e.support.processes import run

pytestmark = pytest.mark.long

TABLES = tomllib.loads(Path(__file__).with_name("released.toml").read_text())
PAGE = re.compile(rf"(docs/)?README\.md|docs/({'|'.join(PARTS)})/[^/]+\.md")
RUN_ELSEWHERE = re.compile(r"^<!-- run by: \S+ -->\n```.*?^```\n", re.DOTALL | re.MULTILINE)
TRANSCRIPT = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)


def recipe(checkout: Path, name: str) -> list[str]:
    """The commands of a page, as a reader would type them today."""
    page = checkout / name
    lines = page.read_text().splitlines(keepends=True)
    for number, setup in TABLES["setups"].get(name, {}).items():
        assert lines[int(number) - 1].startswith("<!-- run"), f"{name}:{number} has no comment to replace"
        lines[int(number) - 1] = f"<!-- run: {setup} -->\n"
    text = RUN_ELSEWHERE.sub("", "".join(lines))
    with tempfile.NamedTemporaryFile("w") as copy:
        copy.write(text)
        copy.flush()
        written = list(steps(Path(copy.name)))
    shown = TRANSCRIPT.findall(text)
    commands = []
    for step in written:
        output = shown.pop(0)[1].rstrip() if shown and shown[0][0] == step else ""
        command = upgraded(name, TABLES["spellings"].get(name, {}).get(step, step))
        commands.append(f"prints {shlex.quote(output)} {shlex.quote(command)}" if output else command)
    if shown:
        raise ValueError(f"{name}: nothing compares the output of {shown[0][0]}")
    return commands


def upgraded(name: str, command: str) -> str:
    for difference in TABLES["differences"]:
        if (name, command) == (difference["page"], difference["command"]):
            if difference["step"] not in (ROOT / "CHANGELOG.md").read_text():
                raise ValueError(f"CHANGELOG.md lacks the step: {difference['step']}")
            return str(difference["instead"])
    return command


def page_names() -> list[str]:
    files = run("git", "ls-tree", "-r", "--name-only", RELEASE, cwd=ROOT).splitlines()
    return [name for name in files if PAGE.fullmatch(name)]


@pytest.fixture(scope="module")
def checkout() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as directory:
        checkout = Path(directory)
        run("tar", "--extract", stdin=subprocess.check_output(["git", "archive", RELEASE], cwd=ROOT), cwd=checkout)
        # The pages find third-party clients there, and today's packages.
        (checkout / "target").symlink_to(ROOT / "target")
        yield checkout


@pytest.mark.parametrize("name", page_names())
def test_the_commands_succeed(checkout: Path, name: str) -> None:
    if commands := recipe(checkout, name):
        follow(f"{RELEASE} {name}", [TABLES["prelude"], *commands], checkout)


def test_the_manual_has_commands(checkout: Path) -> None:
    assert recipe(checkout, "README.md")

"""Runs the shell commands of released manuals against today's programs.

RELEASE names the commit, by default the last one in released.toml. `-rP` lists the commands that have not run.

The pages come from git, and run as in commands.py, with the release's sources as $REPOSITORY. A command in a `console` block must
also print what the page shows. released.toml has what a page leaves to its reader, what cannot run here, and what may differ.
"""

import os
import re
import shlex
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from e2e.manual.commands import PARTS, follow, steps
from e2e.support.paths import ROOT
from e2e.support.processes import run

pytestmark = pytest.mark.long

TABLES = tomllib.loads(Path(__file__).with_name("released.toml").read_text())
RELEASE = os.environ.get("RELEASE") or list(TABLES["assumed"])[-1]
PAGE = re.compile(rf"README\.md|docs/(({'|'.join(PARTS)})/)?[^/]+\.md")
FOR_CONTRIBUTORS = "docs/testing.md"
TRANSCRIPT = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)


class Page:
    """A page of a release, as a reader would follow it today."""

    def __init__(self, commit: str, name: str, checkout: Path) -> None:
        self.commit, self.name, self.path = commit, name, checkout / name
        lines = self.path.read_text().splitlines(keepends=True)
        for number, assumed in TABLES["assumed"].get(commit, {}).get(name, {}).items():
            directive = assumed if assumed.startswith("file: ") else f"run: {assumed}"
            lines[int(number) - 1] = f"<!-- {directive} -->\n{lines[int(number) - 1]}"
        # The tests that these comments name would build the release.
        self.text = re.sub(r"<!-- run by: .*-->", "", "".join(lines))
        self.documented = [self.spelled(step) for step in self.steps(re.sub(r"<!-- run:.*?-->", "", self.text, flags=re.DOTALL))]
        self.omitted = [(command, reason) for command in self.documented if (reason := self.obstacle(command))]

    def recipe(self) -> Iterator[str]:
        yield f"MANUAL={shlex.quote(str(Path(__file__).resolve().parent))}\n{TABLES['prelude']}"
        shown = TRANSCRIPT.findall(self.text)
        for step in self.steps(self.text):
            output = shown.pop(0)[1].rstrip() if shown and shown[0][0] == step else ""
            command = self.upgraded(self.spelled(step))
            if not self.obstacle(command):
                yield f"prints {shlex.quote(output)} {shlex.quote(command)}" if output else command
        if shown:
            raise ValueError(f"{self.name}: nothing compares the output of {shown[0][0]}")

    def steps(self, text: str) -> list[str]:
        self.path.write_text(text)
        return list(steps(self.path))

    def spelled(self, command: str) -> str:
        for rule in TABLES["spellings"]:
            if self.commit in rule.get("releases", [self.commit]):
                command = re.sub(rule["written"], rule["typed"], command, flags=re.DOTALL)
        return command

    def upgraded(self, command: str) -> str:
        for difference in TABLES["differences"]:
            if self.commit in difference["releases"] and (self.name, command) == (difference["page"], difference["command"]):
                if difference["step"] not in (ROOT / "docs/operate/upgrades.md").read_text():
                    raise ValueError(f"docs/operate/upgrades.md lacks the step: {difference['step']}")
                print(f"{self.commit} {self.name}: differs: {command}: {difference['step']}")
                return str(difference["instead"])
        return command

    @staticmethod
    def obstacle(command: str) -> str | None:
        return next((reason for reason, pattern in TABLES["obstacles"].items() if re.search(pattern, command)), None)


def page_names() -> list[str]:
    files = run("git", "ls-tree", "-r", "--name-only", RELEASE, cwd=ROOT).splitlines()
    return [name for name in files if PAGE.fullmatch(name) and name != FOR_CONTRIBUTORS]


@pytest.fixture(scope="module")
def checkout() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as directory:
        checkout = Path(directory)
        run("tar", "--extract", stdin=subprocess.check_output(["git", "archive", RELEASE], cwd=ROOT), cwd=checkout)
        # The pages find third-party clients there, and today's packages.
        (checkout / "target").symlink_to(ROOT / "target")
        yield checkout


@pytest.fixture(scope="module")
def pages(checkout: Path) -> dict[str, Page]:
    return {name: Page(RELEASE, name, checkout) for name in page_names()}


@pytest.mark.parametrize("name", page_names())
def test_the_commands_succeed(checkout: Path, pages: dict[str, Page], name: str) -> None:
    if pages[name].documented:
        follow(f"{RELEASE} {name}", pages[name].recipe(), checkout)


def test_the_manual_has_commands(pages: dict[str, Page]) -> None:
    counts = [len(page.documented) for page in pages.values() if page.documented]
    omitted = [f"{RELEASE} {page.name}: not run, because it {reason}: {command.splitlines()[0]}" for page in pages.values() for command, reason in page.omitted]
    print(*omitted, f"{RELEASE}: {sum(counts)} commands on {len(counts)} pages, {len(omitted)} not run", sep="\n")
    assert counts

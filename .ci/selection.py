"""Selects the steps of a run that does not run them all: by the changed paths, and in rotation."""

import hashlib
import json
import os
import subprocess
import time
from pathlib import Path

from schedule import CI, LOAD_MAX, Step, with_needs

# For a step that has not passed on this machine, commits count as new if they are at most this much older than HEAD.
RECENT_SECONDS = 4 * 3600


def git(*arguments: str) -> str | None:
    """The output of a command, or None if it fails."""
    ended = subprocess.run(["git", *arguments], cwd=CI.parent, capture_output=True, text=True)
    return None if ended.returncode else ended.stdout.strip()


def clean_head() -> str | None:
    """HEAD, unless the work tree differs from it."""
    return git("rev-parse", "HEAD") if git("status", "--porcelain") == "" else None


class History:
    """The earlier runs on this machine. The file is safe to delete."""

    def __init__(self) -> None:
        self.file = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "qmesh-ci", "history.json")
        self.head = clean_head()
        # For each step, the commit up to which it has checked its subject, and when it last passed.
        self.checked: dict[str, str] = {}
        self.passed: dict[str, float] = {}
        try:
            stored = json.loads(self.file.read_text())
            self.checked, self.passed = dict(stored["checked"]), dict(stored["passed"])
        except FileNotFoundError:
            pass
        except (OSError, ValueError, KeyError, TypeError) as error:
            print(f"ci: ignoring {self.file}: {error!r}")

    def base_of(self, step: Step) -> str | None:
        """The commit after which changes count for a step. None if the repository does not reach back that far."""
        checked = self.checked.get(step.name)
        if checked and git("merge-base", "--is-ancestor", checked, "HEAD") is not None:
            return checked
        committed_at = git("log", "-1", "--format=%ct")
        if recent := committed_at and git("rev-list", "-1", f"--before={int(committed_at) - RECENT_SECONDS}", "HEAD"):
            # If the step fails or finds no time, the next run must see these changes again.
            self.checked[step.name] = recent
        return recent or None

    def save(self, passed: list[str]) -> None:
        self.passed |= dict.fromkeys(passed, time.time())
        if self.head and self.head == clean_head():
            self.checked |= dict.fromkeys(passed, self.head)
        try:
            self.file.parent.mkdir(parents=True, exist_ok=True)
            self.file.write_text(json.dumps({"checked": self.checked, "passed": self.passed}))
        except OSError as error:
            print(f"ci: this run was not recorded: {error}")


def changed_steps(steps: dict[str, Step], since: str | None, history: History) -> list[str]:
    """The steps with a change below their paths, or in their script or a prerequisite's. Uncommitted changes count."""
    given_base = since and git("merge-base", since, "HEAD")
    if since and not given_base:
        print(f"ci: {since} is not a commit that shares history with HEAD, so every subject counts as changed")

    def has_changed(step: Step) -> bool:
        base = given_base if since else history.base_of(step)
        paths = [*step.paths, *(str(each.script) for each in with_needs(steps, [step.name]))]
        return (
            not base
            or git("diff", "--name-only", base, "--", *paths) != ""
            or git("ls-files", "--others", "--exclude-standard", "--", *paths) != ""
        )

    changed = [step.name for step in steps.values() if step.paths and has_changed(step)]
    print(f"ci: changed subjects: {' '.join(changed) or 'none'}")
    return changed


def rotation(steps: dict[str, Step], done: set[str], minutes: float, history: History) -> list[str]:
    """The steps that should fit into `minutes`, starting with those that have not passed for the longest time."""
    # Without a history, each commit has another order.
    commit = git("rev-parse", "HEAD")
    waiting = [step.name for step in steps.values() if step.paths and step.rotates and step.name not in done]
    waiting.sort(key=lambda name: (history.passed.get(name, 0), hashlib.sha256(f"{commit} {name}".encode()).digest()))
    chosen: list[str] = []
    for name in waiting:
        if minutes_for([step for step in with_needs(steps, [*chosen, name]) if step.name not in done]) <= minutes:
            chosen.append(name)
    return chosen


def minutes_for(steps: list[Step]) -> float:
    """Estimates the duration of these steps together. A step at the lowest priority is a build, which uses every core."""
    together = sum(step.takes * (step.load or LOAD_MAX) / LOAD_MAX for step in steps)
    return max(together, *(step.takes for step in steps))

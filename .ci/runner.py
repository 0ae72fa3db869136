"""Runs the steps in .ci/steps, in parallel where .ci/schedule.toml allows it.

Without a step, runs the steps of every run and the steps whose subject has changed, and then others in rotation while time
remains. With steps, runs only those and the steps that install or build their prerequisites.
A full run needs Rust, a C compiler, git, Python 3.11 and root on Debian.
"""

import argparse
import contextlib
import math
import os
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from schedule import APT, CI, LOAD_MAX, LOGS, Step, read_schedule, with_needs
from selection import History, changed_steps, rotation

# The rotation fills a run up to this duration.
MINUTES = 30
# A step whose subject has changed starts only if it should end by then, so that a slow machine still gives a verdict.
CHANGED_MINUTES_MAX = 75
POLL_SECONDS = 0.1
KILL_AFTER_SECONDS = 5


@dataclass
class Outcome:
    """How a step ended. `problem` is empty if the step passed."""

    problem: str
    seconds: float = 0
    cpu_seconds: float = 0


def clock(seconds: float) -> str:
    return f"{int(seconds) // 60} min {int(seconds) % 60:02} s"


def lower_priority() -> None:
    os.nice(19)
    # With autogroups, Linux divides the CPU between sessions first, and a process's niceness counts only within its session.
    with contextlib.suppress(OSError):
        Path("/proc/self/autogroup").write_text("19")


def processes_of(session: int) -> list[int]:
    """Returns the live processes of a session, and their descendants in other sessions, parents first.

    A script that is signalled after its child would see the child end, and go on with its next command.
    """
    parents, members = {}, set()
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            state, parent, _group, own_session = stat.read_bytes().rpartition(b")")[2].split()[:4]
            if state != b"Z":
                parents[int(stat.parent.name)] = int(parent)
                if int(own_session) == session:
                    members.add(int(stat.parent.name))
    found = [process for process in members if parents[process] not in members]
    while children := [process for process, parent in parents.items() if parent in found and process not in found]:
        found += children
    return found


class Job:
    """A running step, in a session of its own."""

    def __init__(self, step: Step, environment: dict[str, str]) -> None:
        self.step, self.started = step, time.monotonic()
        with step.log.open("wb") as log:
            self.process = subprocess.Popen(
                ["bash", step.script], cwd=CI.parent, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                start_new_session=True, preexec_fn=None if step.load else lower_priority,
            )

    def poll(self) -> Outcome | None:
        seconds = time.monotonic() - self.started
        exited, status, usage = os.wait4(self.process.pid, os.WNOHANG)
        if exited:
            code = self.process.returncode = os.waitstatus_to_exitcode(status)
            return Outcome(f"failed with exit code {code}" if code else "", seconds, usage.ru_utime + usage.ru_stime)
        return Outcome("timed out", seconds) if seconds > self.step.minutes * 60 else None

    def stop(self) -> None:
        """Stops the step, and any process that it left behind."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            for process in processes_of(self.process.pid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, number)
            deadline = time.monotonic() + KILL_AFTER_SECONDS
            while processes_of(self.process.pid) and time.monotonic() < deadline:
                time.sleep(POLL_SECONDS)
        self.process.poll()


class Run:
    """Schedules the selected steps, and collects their outcomes."""

    def __init__(self, keep_going: bool) -> None:
        self.keep_going, self.started = keep_going, time.monotonic()
        self.steps: list[Step] = []
        self.jobs: dict[str, Job] = {}
        self.outcomes: dict[str, Outcome] = {}
        # The steps that are left out if they would not end by this minute of the run.
        self.deadlines: dict[str, float] = {}
        self.interrupted = False

    @property
    def minutes(self) -> float:
        return (time.monotonic() - self.started) / 60

    def goes_on(self) -> bool:
        return not self.interrupted and (self.keep_going or not self.failed())

    def add(self, steps: list[Step], deadline: float | None = None) -> None:
        """Selects more steps. `deadline` applies to those that are not selected yet."""
        new = [step for step in steps if step not in self.steps]
        if any(step.programs for step in new):
            self.outcomes.pop(APT, None)
        self.steps += new
        if deadline is not None:
            self.deadlines |= {step.name: deadline for step in new}

    def environment(self) -> dict[str, str]:
        programs = sorted({program for step in self.steps for program in step.programs})
        return os.environ | {"CI_PROGRAMS": " ".join(programs), "CI_KEEP_GOING": "1" if self.keep_going else ""}

    def failed(self) -> list[str]:
        return [name for name, outcome in self.outcomes.items() if outcome.problem]

    def interrupt(self, _number: int, _frame: object) -> None:
        self.interrupted = True

    def can_start(self, step: Step) -> bool:
        unfinished = {other.name for other in self.steps} - set(self.outcomes)
        running = [job.step for job in self.jobs.values()]
        return (
            unfinished.isdisjoint(step.needs + step.after)
            and step.load + sum(other.load for other in running) <= LOAD_MAX
            and not (step.cargo and any(other.cargo for other in running))
        )

    def slowness(self) -> float:
        """How much longer than usual the builds of this run have taken."""
        builds = [step for step in self.steps if step.cargo and step.load and step.name in self.outcomes]
        usual = sum(step.takes for step in builds)
        return max(1, sum(self.outcomes[step.name].seconds for step in builds) / 60 / usual) if usual else 1

    def is_too_late_for(self, step: Step) -> bool:
        """Whether the step would miss its deadline, or make the steps without a deadline miss it."""
        if step.name not in self.deadlines:
            return False
        reserved = sum(other.takes for other in self.steps if other.name not in self.deadlines and other.name not in self.outcomes)
        # A prerequisite is useless unless a step that needs it fits too.
        dependent = 0 if step.paths else min((other.takes for other in self.steps if step.name in other.needs), default=math.inf)
        return self.minutes + (step.takes + dependent + reserved) * self.slowness() > self.deadlines[step.name]

    def start_steps(self) -> None:
        for step in sorted(self.steps, key=lambda step: step.position):
            if step.name in self.jobs or step.name in self.outcomes:
                continue
            if missing := [name for name in step.needs if name in self.failed()]:
                self.outcomes[step.name] = Outcome(f"skipped, needs {', '.join(missing)}")
            elif not set(step.needs) <= {other.name for other in self.steps} or (self.can_start(step) and self.is_too_late_for(step)):
                self.steps.remove(step)
            elif self.can_start(step):
                print(f"--- {step.name} started at {clock(time.monotonic() - self.started)}")
                self.jobs[step.name] = Job(step, self.environment())

    def finish(self, job: Job, outcome: Outcome) -> None:
        job.stop()
        del self.jobs[job.step.name]
        self.outcomes[job.step.name] = outcome
        free = shutil.disk_usage(LOGS).free >> 30
        print(f"\n=== {job.step.name} {outcome.problem or 'passed'} after {clock(outcome.seconds)} ({free} GiB free)")
        print(job.step.log.read_text(errors="replace"))

    def run(self) -> None:
        try:
            while len(self.outcomes) < len(self.steps) and self.goes_on():
                self.start_steps()
                time.sleep(POLL_SECONDS)
                for job in list(self.jobs.values()):
                    if outcome := job.poll():
                        self.finish(job, outcome)
        finally:
            for job in self.jobs.values():
                job.stop()

    def report(self) -> bool:
        """Prints the time of each step. Returns true if all steps passed."""
        print(f"\n{'elapsed':>12} {'CPU':>12}  step")
        for name, outcome in self.outcomes.items():
            print(f"{clock(outcome.seconds):>12} {clock(outcome.cpu_seconds):>12}  {name} {outcome.problem}".rstrip())
        total = clock(time.monotonic() - self.started)
        if unfinished := [step.name for step in self.steps if step.name not in self.outcomes]:
            print(f"\nci: not finished: {' '.join(unfinished)}")
        if self.failed():
            print(f"\nci: failed after {total}: {' '.join(self.failed())} (logs in {LOGS})")
        elif not unfinished:
            print(f"\nci: all {len(self.steps)} selected steps passed in {total}")
        return not unfinished and not self.failed()


def run_selection(run: Run, steps: dict[str, Step], since: str | None, minutes: float, history: History) -> list[str]:
    """Runs the steps of every run and the changed ones, then the rotation. Returns the changed steps that found no time."""
    changed = changed_steps(steps, since, history)
    run.add(with_needs(steps, [step.name for step in steps.values() if step.always]))
    run.add(with_needs(steps, changed), max(minutes, CHANGED_MINUTES_MAX))
    run.run()
    if run.goes_on() and (rotating := rotation(steps, set(run.outcomes), (minutes - run.minutes) / run.slowness(), history)):
        print(f"\nci: in rotation: {' '.join(rotating)}")
        run.add(with_needs(steps, rotating), minutes)
        run.run()
    return [name for name in changed if steps[name] not in run.steps]


def reason_to_run(step: Step, changed: list[str]) -> str:
    if step.always:
        return "always"
    if step.name in changed:
        return "changed"
    if not step.paths:
        return "if needed"
    return "rotation" if step.rotates else "with --all"


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("--all", action="store_true", help="run every step, however long that takes")
    parser.add_argument("--since", metavar="COMMIT", help="count changes from this commit (default: the last one at which each step passed here)")
    parser.add_argument("--minutes", type=float, help=f"the duration that the rotation fills (default: {MINUTES})")
    parser.add_argument("--list", action="store_true", help="list the steps, and why each would run, instead of running them")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure, and list the failed steps at the end")
    arguments, steps = parser.parse_args(), read_schedule()
    if unknown := [name for name in arguments.steps if name not in steps]:
        parser.error(f"no such step: {' '.join(unknown)}; --list shows the steps")
    if sum(map(bool, (arguments.steps, arguments.all, arguments.since or arguments.minutes is not None))) > 1:
        parser.error("steps, --all, and --since or --minutes each select the steps; give only one of them")
    if arguments.minutes is not None and not 0 <= arguments.minutes < math.inf:
        parser.error("--minutes needs a number that is 0 or more")
    named = with_needs(steps, arguments.steps or steps)
    if arguments.list:
        changed = changed_steps(steps, arguments.since, History())
        for step in named:
            print(f"{step.name:14} {reason_to_run(step, changed):10} {step.summary}")
        return
    LOGS.mkdir(parents=True, exist_ok=True)
    run, history, unchecked = Run(arguments.keep_going), History(), []
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, run.interrupt)
    if arguments.steps or arguments.all:
        run.add(named)
        run.run()
    else:
        unchecked = run_selection(run, steps, arguments.since, MINUTES if arguments.minutes is None else arguments.minutes, history)
    has_passed = run.report()
    if left_out := [step.name for step in named if step.paths and step not in run.steps]:
        print(f"ci: left out: {' '.join(left_out)}; `.ci/run --all` runs every step")
    if unchecked:
        print(f"ci: warning: no time was left for these changed subjects; run `.ci/run {' '.join(unchecked)}`")
    history.save([name for name, outcome in run.outcomes.items() if not outcome.problem])
    sys.exit(0 if has_passed else 1)


if __name__ == "__main__":
    main()

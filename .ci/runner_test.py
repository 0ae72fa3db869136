"""Tests the runner in a temporary directory, with stub steps."""

import contextlib
import os
import shutil
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

CI = Path(__file__).resolve().parent
# A step that finishes only while the other one runs too.
MEET = "touch {}; until [ -e {} ]; do sleep 0.05; done"
# A step that fails if another such step runs at the same time.
ALONE = "mkdir busy; sleep 0.3; rmdir busy"


class RunnerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.root / ".ci/steps").mkdir(parents=True)
        for name in ("run", "runner.py", "schedule.py", "selection.py", "common.sh"):
            shutil.copy(CI / name, self.root / ".ci")

    def step(self, name: str, script: str = "", fields: str = "load = 1") -> None:
        fields += "" if "paths" in fields or "always" in fields else ", always = true"
        (self.root / ".ci/steps" / name).write_text(f"#!/bin/bash\n# About {name}.\nsource .ci/common.sh\n{script}\necho {name} >>passed\n")
        with (self.root / ".ci/schedule.toml").open("a") as schedule:
            schedule.write(f"{name} = {{ {fields} }}\n")

    def ci(self, *arguments: str, code: int = 0) -> str:
        environment = os.environ | {"XDG_CACHE_HOME": str(self.root / "target")}
        ended = subprocess.run([self.root / ".ci/run", *arguments], env=environment, capture_output=True, text=True, timeout=120)
        self.assertEqual(ended.returncode, code, ended.stdout + ended.stderr)
        return ended.stdout + ended.stderr

    def passed(self) -> list[str]:
        """The steps that have passed since the last call."""
        names = (self.root / "passed").read_text().split()
        (self.root / "passed").unlink()
        return names

    def commit(self, file: str, hours_ago: int = 0) -> None:
        (self.root / ".gitignore").write_text("target\npassed\n")
        (self.root / file).write_text(str(time.time()))
        environment = os.environ | {"GIT_COMMITTER_DATE": f"{int(time.time()) - hours_ago * 3600} +0000"}
        author = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        for arguments in (["init"], ["add", "."], [*author, "commit", "--message", file]):
            subprocess.run(["git", *arguments], cwd=self.root, env=environment, check=True, capture_output=True)

    def subjects(self, *names: str, takes: float = 100, fields: str = "") -> None:
        """Adds steps whose subjects are the files of the same names, and a step for every run."""
        self.step("lint")
        for name in names:
            self.step(name, fields=f'load = 4, takes = {takes}, paths = ["{name}"]{fields}')
        self.commit("first", hours_ago=24)

    def assert_exited(self, id_file: str) -> None:
        stat = Path("/proc", (self.root / id_file).read_text().strip(), "stat")
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            self.assertIn(") Z ", stat.read_text())

    def test_a_step_runs_with_its_prerequisites_only(self) -> None:
        self.step("apt", '[ "$CI_PROGRAMS" = wanted ]')
        self.step("other", fields='load = 1, programs = ["unwanted"]')
        self.step("build", fields='load = 1, programs = ["wanted"]')
        self.step("test", fields='load = 1, needs = ["build"], after = ["other"]')
        self.ci("test")
        self.assertEqual(self.passed(), ["apt", "build", "test"])
        self.assertIn("About other.", self.ci("--list"))
        self.assertIn("no such step: tset", self.ci("tset", code=2))

    def test_light_steps_run_in_parallel(self) -> None:
        self.step("a", MEET.format("a", "b"), "load = 2")
        self.step("b", MEET.format("b", "a"), "load = 2")
        self.ci()

    def test_an_idle_step_runs_beside_a_full_load_at_low_priority(self) -> None:
        self.step("a", MEET.format("a", "b") + f'; [ "$(nice)" = {os.nice(0)} ]', "load = 4")
        self.step("b", MEET.format("b", "a") + '; [ "$(nice)" = 19 ]', "load = 0")
        self.ci()

    def test_heavy_steps_run_one_at_a_time(self) -> None:
        self.step("a", ALONE, "load = 3")
        self.step("b", ALONE, "load = 2")
        self.ci()

    def test_cargo_steps_run_one_at_a_time(self) -> None:
        self.step("a", ALONE, "load = 0, cargo = true")
        self.step("b", ALONE, "load = 1, cargo = true")
        self.ci()

    def test_a_failure_stops_running_steps(self) -> None:
        self.step("slow", "setsid sleep 600 & echo $! >id; wait")
        self.step("bad", "until [ -s id ]; do sleep 0.05; done; check 10 false")
        output = self.ci(code=1)
        self.assertIn("not finished: slow", output)
        self.assertFalse((self.root / "passed").exists())
        self.assert_exited("id")

    def test_keep_going_skips_only_dependents(self) -> None:
        self.step("bad", "check 10 false; check 10 touch second")
        self.step("dependent", fields='load = 1, needs = ["bad"]')
        self.step("later", fields='load = 1, after = ["bad"]')
        self.assertRegex(self.ci("--keep-going", code=1), "ci: failed after .*: bad dependent ")
        self.assertTrue((self.root / "second").exists())
        self.assertEqual({"later", "dependent"} & set(self.passed()), {"later"})

    def test_a_hanging_step_times_out(self) -> None:
        self.step("hang", "sleep 600", "load = 1, minutes = 0.01")
        self.assertIn("hang timed out", self.ci(code=1))

    def test_a_leftover_process_is_stopped(self) -> None:
        self.step("untidy", "sleep 600 & echo $! >id")
        self.ci()
        self.assert_exited("id")

    def test_an_interrupted_run_fails(self) -> None:
        self.step("a", "echo $$ >id; kill $PPID; sleep 600")
        self.assertIn("not finished: a", self.ci(code=1))
        self.assert_exited("id")

    def test_a_script_without_an_entry_is_rejected(self) -> None:
        self.step("a")
        (self.root / ".ci/steps/forgotten").touch()
        self.assertIn("forgotten", self.ci(code=1))

    def test_a_step_that_nothing_selects_is_rejected(self) -> None:
        self.step("orphan", fields="load = 1, always = false")
        self.assertIn("only --all would run these steps", self.ci(code=1))

    def test_changed_subjects_run_until_they_have_passed_and_the_rest_is_listed(self) -> None:
        self.subjects("a", "b", "c", takes=50)
        self.commit("a")
        self.assertRegex(self.ci("--list"), r"\na +changed .*\nb +rotation ")
        self.assertIn("0 or more", self.ci("--minutes", "nan", code=2))
        self.assertIn("left out: b c;", self.ci())
        self.assertEqual(self.passed(), ["lint", "a"])
        (self.root / "b").touch()
        for _ in range(2):
            self.ci()
            self.assertEqual(self.passed(), ["lint", "b"])
        self.ci("--since", "HEAD~")
        self.assertEqual(self.passed(), ["lint", "a", "b"])
        self.assertIn("not a commit", self.ci("--since", "nonsense"))
        self.assertEqual(self.passed(), ["lint", "a", "b", "c"])
        self.assertNotIn("left out", self.ci("--all"))
        self.assertEqual(self.passed(), ["lint", "a", "b", "c"])

    def test_a_failed_step_keeps_its_changes_for_the_next_run(self) -> None:
        self.step("a", "[ ! -e target/fail ]", 'load = 1, takes = 50, paths = ["a"]')
        self.subjects()
        self.commit("a", hours_ago=12)
        (self.root / "target").mkdir()
        (self.root / "target/fail").touch()
        self.ci(code=1)
        (self.root / "target/fail").unlink()
        self.commit("other")
        self.assertIn("a passed", self.ci())

    def test_a_commit_during_a_run_is_not_recorded_as_checked(self) -> None:
        commit = "touch a; git add a; git -c user.name=test -c user.email=test@example.com commit --message a"
        self.step("a", f"[ -e a ] || {{ {commit}; }}", 'load = 1, takes = 50, paths = ["a"]')
        self.subjects()
        self.ci("a")
        self.commit("other")
        self.assertIn("a passed", self.ci())

    def test_the_rotation_reaches_every_step_and_installs_its_programs(self) -> None:
        self.step("apt", 'echo "$CI_PROGRAMS" >>target/installed')
        self.subjects("a", "b", "c", takes=25, fields=', programs = ["tool"]')
        self.commit("other")
        rotated = []
        for _ in range(3):
            self.ci()
            rotated += [name for name in self.passed() if name in "abc"]
        self.assertEqual(sorted(rotated), ["a", "b", "c"])
        self.assertEqual((self.root / "target/installed").read_text().split(), ["tool"] * 3)

    def test_a_step_outside_the_rotation_runs_for_its_subject_and_with_all(self) -> None:
        self.subjects("a", takes=1, fields=", rotates = false")
        self.commit("other")
        self.assertRegex(self.ci("--list"), r"\na +with --all ")
        self.assertIn("left out: a;", self.ci())
        self.assertEqual(self.passed(), ["lint"])
        self.commit("a")
        for arguments in ([], ["--all"]):
            self.ci(*arguments)
            self.assertEqual(self.passed(), ["lint", "a"])

    def test_on_a_slow_machine_the_rotation_yields_and_then_the_changed_subjects(self) -> None:
        # This build takes at least twice its usual time until target/fast exists.
        self.step("build", "[ -e target/fast ] || sleep 12", "load = 4, cargo = true, takes = 0.1")
        self.step("slow-build", fields="load = 4, takes = 10, always = false")
        self.step("long", fields='load = 4, takes = 30, paths = ["a"], needs = ["slow-build"]')
        self.subjects("a", "rotating", takes=20)
        self.commit("a")
        output = self.ci()
        self.assertIn("left out: long rotating;", output)
        self.assertIn("run `.ci/run long`", output)
        self.assertEqual(self.passed(), ["build", "lint", "a"])
        (self.root / "target/fast").touch()
        self.ci("--minutes", "0")
        self.assertEqual(self.passed(), ["build", "slow-build", "long", "lint"])

    def test_changed_subjects_leave_time_for_the_steps_of_every_run(self) -> None:
        self.step("a", fields='load = 4, takes = 30, paths = ["a"]')
        self.step("tests", fields="load = 4, takes = 60")
        self.assertIn("run `.ci/run a`", self.ci("--minutes", "0"))
        self.assertEqual(self.passed(), ["tests"])

    def test_without_history_every_subject_has_changed(self) -> None:
        self.step("a", fields='load = 1, takes = 50, paths = ["a"]')
        self.ci()
        self.assertEqual(self.passed(), ["a"])


class CacheTest(unittest.TestCase):
    def test_the_builds_of_two_directories_are_never_mixed(self) -> None:
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for directory, builds in (("first", ["tokio-macros/1", "tokio/2"]), ("second", ["tokio-macros/1", "tokio/3", "qmesh/4"])):
            for build in builds:
                for part in ("fingerprint", "out"):
                    (root / directory / "build" / build / part).mkdir(parents=True)
                    (root / directory / "build" / build / part / directory).touch()
            subprocess.run(["python3", CI / "cache.py", root / directory, root / "cache"], check=True, capture_output=True)
        cached = {str(file.relative_to(root / "cache/build")) for file in root.glob("cache/build/*/*/*/*")}
        self.assertEqual(cached, {f"{build}/{part}/second" for build in ("tokio/3", "tokio-macros/1") for part in ("fingerprint", "out")})


if __name__ == "__main__":
    unittest.main()

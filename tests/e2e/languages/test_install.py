"""Installs the packages from a git repository, with a mock of cargo and a registry that records its requests.

`tests/long installers` does the same with the real cargo.
"""

import json
import os
import re
import shutil
import sys
import sysconfig
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from e2e.languages.installed import CLEAN, INSTALL_SECONDS, PATH
from e2e.languages.programs import PATIENCE_SECONDS
from e2e.languages.registry import Registry, serving
from e2e.support.paths import QMESH, ROOT
from e2e.support.processes import attempt, run

TOOLS = ROOT / "target/node-package"
SOURCES = ["LICENSE-*", "services/cli/Cargo.toml", "services/cli/release", "services/typescript", "services/python"]
# Stands in for the binary, which would take seconds to compress each time.
LAUNCHER = """
#include <unistd.h>
int main(int count, char **arguments) { return execv(BINARY, arguments); }
"""
CARGO = """#!/bin/sh
set -eu
echo "$*" >>"$HOME/cargo.log"
case $* in
    "install --locked --path services/cli --root "*)
        test -f services/cli/Cargo.toml
        mkdir -p "$6/bin"
        cp "$LAUNCHER" "$6/bin/qmesh" ;;
    "tree --locked "*) ;;
    "metadata --locked "*) echo '{"packages": []}' ;;
    *) exit 2 ;;
esac
"""
COUNTER = re.findall(r"```js\n(.*?)```", (ROOT / "services/typescript/README.md").read_text(), re.DOTALL)[0]


@dataclass
class User:
    """Somebody with an empty project, and without cargo."""

    home: Path
    project: Path
    variables: dict[str, str]

    def run(self, *command: str | Path, **variables: str) -> str:
        return run(*command, cwd=self.project, env=self.variables | variables, timeout=INSTALL_SECONDS).strip()

    def error_of(self, *command: str | Path, **variables: str) -> str:
        ended = attempt(*command, cwd=self.project, env=self.variables | variables, timeout=INSTALL_SECONDS)
        assert ended.returncode != 0
        assert "Traceback" not in ended.stderr
        return ended.stderr

    def get_cargo(self, script: str = CARGO) -> None:
        cargo = self.home / "bin/cargo"
        cargo.parent.mkdir()
        cargo.write_text(script)
        cargo.chmod(0o755)
        self.variables["PATH"] = f"{cargo.parent}{os.pathsep}{PATH}"

    def builds(self) -> list[str]:
        log = self.home / "cargo.log"
        calls = log.read_text().splitlines() if log.exists() else []
        return [call for call in calls if call.startswith("install")]


@pytest.fixture(scope="module")
def launcher(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("launcher")
    (folder / "qmesh.c").write_text(LAUNCHER)
    run("cc", f'-DBINARY="{QMESH}"', "-o", "qmesh", "qmesh.c", cwd=folder, env=os.environ, timeout=PATIENCE_SECONDS)
    return folder / "qmesh"


@pytest.fixture(scope="module")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository with the packages' files as they are now, committed or not."""
    folder = tmp_path_factory.mktemp("checkout")
    listed = run("git", "ls-files", "--cached", "--others", "--exclude-standard", *SOURCES, cwd=ROOT, env=CLEAN, timeout=PATIENCE_SECONDS)
    for name in listed.splitlines():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name, follow_symlinks=False)
    author = ["-c", "user.name=test", "-c", "user.email=test@localhost"]
    for command in [["init", "--quiet"], ["add", "."], [*author, "commit", "--quiet", "--message=Add"]]:
        run("git", *command, cwd=folder, env=CLEAN | {"HOME": str(folder)}, timeout=PATIENCE_SECONDS)
    (folder / "target").mkdir()
    (folder / "target/node-package").symlink_to(TOOLS)
    return folder


@pytest.fixture
def registry() -> Iterator[Registry]:
    with serving() as started:
        yield started
    assert [path for path in started.requests if "qmesh" in path] == []


@pytest.fixture
def user(tmp_path: Path, registry: Registry, launcher: Path) -> User:
    (tmp_path / "project").mkdir()
    variables = {
        "HOME": str(tmp_path),
        "PATH": PATH,
        "LAUNCHER": str(launcher),
        "PIP_INDEX_URL": registry.url,
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        "npm_config_registry": registry.url,
        "npm_config_audit": "false",
        "npm_config_update_notifier": "false",
    }
    return User(tmp_path, tmp_path / "project", variables)


@pytest.fixture
def pip(user: User) -> list[str]:
    """Installs into the project's `.venv`, which borrows pip, hatchling and msgspec from the tests."""
    user.run(sys.executable, "-m", "venv", "--without-pip", ".venv")
    [packages] = user.project.glob(".venv/lib/*/site-packages")
    (packages / "tests.pth").write_text(sysconfig.get_path("purelib"))
    return [".venv/bin/python", "-m", "pip", "install", "--no-build-isolation", "--no-compile"]


@pytest.fixture
def url(checkout: Path) -> str:
    return f"git+file://{checkout}#subdirectory=services/python"


@pytest.fixture
def install_npm(user: User, checkout: Path, registry: Registry) -> list[str | Path]:
    for name in ["msgpackr", "zod"]:
        registry.add(TOOLS / "node_modules" / name)
    (user.project / "package.json").write_text("{}")
    return [sys.executable, checkout / "services/cli/release/install_npm.py"]


def test_pip_builds_the_binary(user: User, pip: list[str], url: str) -> None:
    user.get_cargo()
    user.run(*pip, url)
    assert user.run(".venv/bin/qmesh", "--version").startswith("qmesh ")
    [build] = user.builds()
    assert "--debug" not in build
    [wheel] = user.project.glob(".venv/lib/*/site-packages/qmesh_sdk-*/WHEEL")
    assert "none-any" not in wheel.read_text()


def test_pip_takes_a_given_binary(user: User, pip: list[str], url: str, launcher: Path) -> None:
    user.run(*pip, url, QMESH_BINARY=str(launcher))
    assert user.run(".venv/bin/qmesh", "--version").startswith("qmesh ")


def test_pip_names_the_remedies_without_cargo(user: User, pip: list[str], url: str) -> None:
    assert re.search("(?s)cargo is not on the PATH.*rustup.*QMESH_BINARY", user.error_of(*pip, url, QMESH_BUILD="release"))


def test_pip_leaves_the_binary_out_without_cargo(user: User, pip: list[str], url: str, launcher: Path) -> None:
    user.run(*pip, url)
    assert "QMESH_BINARY" in user.error_of(".venv/bin/qmesh", "--version")
    assert user.run(".venv/bin/qmesh", "--version", QMESH_BINARY=str(launcher)).startswith("qmesh ")


def test_editable_wheels_and_sdists_build_nothing(user: User, checkout: Path) -> None:
    user.get_cargo()

    def build(source: Path, *options: str) -> None:
        run(sys.executable, "-m", "hatchling", "build", "-d", user.home, *options, cwd=source, env=user.variables, timeout=PATIENCE_SECONDS)

    build(checkout / "services/python", "--target=wheel:editable", "--hooks-only")
    build(checkout / "services/python", "--target=sdist")
    [sdist] = user.home.glob("*.tar.gz")
    user.run("tar", "-xf", sdist)
    [unpacked] = user.project.iterdir()
    build(unpacked, "--target=wheel")
    [wheel] = user.home.glob("*.whl")
    assert wheel.name.endswith("none-any.whl")
    assert user.builds() == []


def test_npm_installs_and_upgrades_and_another_clone_runs_npm_ci(
    user: User, install_npm: list[str | Path], registry: Registry, launcher: Path
) -> None:
    user.get_cargo()
    outdated = user.home / "outdated"
    outdated.write_bytes(launcher.read_bytes() + b"another commit")
    outdated.chmod(0o755)
    user.run(*install_npm, QMESH_BINARY=str(outdated))
    user.run(*install_npm, QMESH_BUILD="debug")
    [installed] = user.project.glob("node_modules/@qmesh/cli-*/bin/qmesh")
    assert installed.read_bytes() == launcher.read_bytes()
    [build] = user.builds()
    assert build.endswith(" --debug")
    user.run("npm", "install", "zod")
    assert str(user.home.parent) not in (user.project / "package-lock.json").read_text()

    shutil.rmtree(user.project / "node_modules")
    shutil.rmtree(user.home / ".npm")
    user.project = user.project.rename(user.home / "clone")
    user.run("npm", "ci")
    (user.project / "count.mjs").write_text(COUNTER)
    assert user.run("node", "count.mjs") == "1"
    assert "/msgpackr" in registry.requests

    user.run("npm", "ci", "--os=aix", "--cpu=ppc64")
    assert [package.name for package in (user.project / "node_modules/@qmesh").iterdir()] == ["node"]
    assert "install_npm.py" in user.error_of("node_modules/.bin/qmesh", "--version")


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"QMESH_BUILD": "fast"}, "release, debug or none"),
        ({"QMESH_BINARY": "absent"}, "no executable file"),
        ({"QMESH_BINARY": "cargo"}, "is a script"),
        ({"QMESH_BINARY": "git"}, "must be qmesh"),
        ({"QMESH_BINARY": "git", "QMESH_BUILD": "debug"}, "unset one"),
        ({}, "cargo could not build"),
    ],
)
def test_a_failed_installation_leaves_the_project_alone(
    user: User, install_npm: list[str | Path], variables: dict[str, str], message: str
) -> None:
    user.get_cargo("#!/bin/sh\nexit 101\n")
    assert message in user.error_of(*install_npm, **variables)
    assert [file.name for file in user.project.iterdir()] == ["package.json"]


def test_only_projects_of_npm_are_changed(user: User, install_npm: list[str | Path]) -> None:
    (user.project / "yarn.lock").touch()
    assert "packages.py" in user.error_of(*install_npm)
    (user.project / "package.json").unlink()
    assert "npm init" in user.error_of(*install_npm)


def test_a_released_binary_is_packed_without_cargo(user: User, checkout: Path, launcher: Path) -> None:
    notices = user.project / "share/doc/qmesh/LICENSES-OF-DEPENDENCIES"
    notices.parent.mkdir(parents=True)
    notices.write_text("the notices")
    (user.project / "bin").mkdir()
    shutil.copy(launcher, user.project / "bin")
    user.run(sys.executable, checkout / "services/cli/release/packages.py", "--binary=bin/qmesh", "--out=out")

    [wheel] = user.project.glob("out/*.whl")
    with zipfile.ZipFile(wheel) as packed:
        [name] = [name for name in packed.namelist() if name.endswith(notices.name)]
        assert packed.read(name) == b"the notices"
    [library] = user.project.glob("out/qmesh-node-*.tgz")
    manifest = json.loads(user.run("tar", "-xOf", library, "package/package.json"))
    assert "@qmesh/cli" not in json.dumps(manifest)

"""Installs the built packages into empty projects, and runs the programs of the two pages on a first service.

    python -m e2e.languages.installed PACKAGES
    python -m e2e.languages.installed --git

PYTHONPATH must have `tests`. PACKAGES is the output of services/cli/release/packages.py.
The projects are outside the checkout, and have neither cargo nor QMESH_BINARY.
This runs on Linux, macOS and Windows, and needs only Python, Node.js and their registries.

With `--git`, the packages are installed from HEAD of this repository. Only those installations see cargo and this environment.
"""

import os
import re
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from e2e.languages.programs import PATIENCE_SECONDS, running
from e2e.support.paths import ROOT
from e2e.support.processes import run

PATH = os.pathsep.join(folder for folder in os.get_exec_path() if not shutil.which("cargo", path=folder))
CLEAN = {name: value for name, value in os.environ.items() if not name.startswith(("QMESH_", "PYTHONPATH", "NODE_PATH"))} | {"PATH": PATH}
INSTALL_SECONDS = 300
BUILD_SECONDS = 3 * 3600


def python(packages: Path | None, project: Path) -> None:
    save_files("python.md", project)
    scripts = project / ".venv" / ("Scripts" if os.name == "nt" else "bin")
    run(sys.executable, "-m", "venv", "--without-pip", ".venv", cwd=project, env=CLEAN, timeout=PATIENCE_SECONDS)
    interpreter = tool("python", str(scripts))
    install = [sys.executable, "-m", "pip", "--python", interpreter, "install", "--disable-pip-version-check"]
    if packages:
        [wheel] = packages.glob("qmesh_sdk-*.whl")
        run(*install, wheel, cwd=project, env=CLEAN, timeout=INSTALL_SECONDS)
    else:
        run(*install, f"git+{ROOT.as_uri()}#subdirectory=services/python", cwd=project, env=os.environ, timeout=BUILD_SECONDS)
    with running([interpreter, "shop.py"], project, CLEAN, "running") as shop:
        shop.wait_until_ready()
        expect("120", [tool("qmesh", str(scripts)), "call", "shop.Cart/add", '{"sku":"pear"}', "--by-key", "ada"], project)
        expect("120", [interpreter, "total.py"], project)


def node(packages: Path | None, project: Path) -> None:
    save_files("typescript.md", project)
    (project / "package.json").write_text('{"type": "module"}')
    flags = ["--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"]
    if packages:
        [library], [binary] = packages.glob("qmesh-node-*.tgz"), packages.glob("qmesh-cli-*.tgz")
        run(tool("npm"), "install", *flags, library, binary, cwd=project, env=CLEAN, timeout=INSTALL_SECONDS)
    else:
        with tempfile.TemporaryDirectory() as clone:
            run(tool("git"), "clone", "--quiet", "--depth=1", ROOT.as_uri(), clone, cwd=project, env=CLEAN, timeout=PATIENCE_SECONDS)
            run(sys.executable, Path(clone, "services/cli/release/install_npm.py"), cwd=project, env=os.environ, timeout=BUILD_SECONDS)
    run(tool("npm"), "install", *flags, "zod", "typescript", "@types/node@26", cwd=project, env=CLEAN, timeout=INSTALL_SECONDS)
    run(tool("npm"), "ci", *flags, cwd=project, env=CLEAN, timeout=INSTALL_SECONDS)
    qmesh, tsc = (tool(name, str(project / "node_modules/.bin")) for name in ["qmesh", "tsc"])
    # The client imports types that are generated from the running service.
    client = (project / "total.ts").rename(project / "total.later")
    run(tsc, cwd=project, env=CLEAN, timeout=PATIENCE_SECONDS)
    with running([tool("node"), "cart.js"], project, CLEAN, "serving shop.Cart") as cart:
        cart.wait_until_ready()
        expect("1", [qmesh, "call", "shop.Cart/AddItem", "--by-key", "ada", '{"name":"pear","cents":120}'], project)
        contract = run(qmesh, "contract", "show", "shop.Cart", "--as", "ts", cwd=project, env=CLEAN, timeout=PATIENCE_SECONDS)
        (project / "contract.ts").write_text(contract, encoding="utf-8")
        client.rename(project / "total.ts")
        run(tsc, cwd=project, env=CLEAN, timeout=PATIENCE_SECONDS)
        expect("120", [tool("node"), "total.js"], project)


def save_files(page: str, project: Path) -> None:
    text = (ROOT / "docs/start" / page).read_text(encoding="utf-8")
    for name, code in re.findall(r"<!-- file: (\S+) -->\n(?:<!--[^\n]*-->\n)*```\w+\n(.*?)```", text, re.DOTALL):
        (project / name).write_text(code, encoding="utf-8")


def tool(name: str, path: str = PATH) -> str:
    return shutil.which(name, path=path) or sys.exit(f"error: {name} is not in {path}")


def expect(expected: str, command: list[str | Path], project: Path) -> None:
    printed = run(*command, cwd=project, env=CLEAN, timeout=PATIENCE_SECONDS).strip()
    assert printed == expected, f"{command} printed {printed!r} instead of {expected!r}"


def main() -> None:
    packages = None if sys.argv[1] == "--git" else Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second, ThreadPoolExecutor() as pool:
        for job in [pool.submit(python, packages, Path(first)), pool.submit(node, packages, Path(second))]:
            job.result()
    print("both packages run their first service")


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Installs `@qmesh/node` and the qmesh command into the npm project in the current directory.

Builds both packages from this checkout, and keeps them in the project's `vendor`, where `npm ci` finds them.
cargo builds the binary, unless QMESH_BINARY names one. QMESH_BUILD=debug builds it faster, and QMESH_BUILD=none
leaves it out. Requires npm, git and bash.
"""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from local_binary import provide
from packages import NODE, Contents, notices, npm_binary, npm_library, own_licences, tool
from release import EXECUTABLE, commit_date

VENDOR = Path("vendor")
OTHER_LOCK_FILES = ["pnpm-lock.yaml", "yarn.lock", "bun.lock"]


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    check_project()
    version = json.loads((NODE / "package.json").read_bytes())["version"]
    with tempfile.TemporaryDirectory() as folder:
        work = Path(folder)
        binary = provide(version, work / "cargo")
        command = pack(binary, version, work) if binary else None
        install(npm_library(own_licences(), work), "--save-prod")
        if command:
            # npm skips an optional package for another platform, but fails on a required one.
            install(command, "--save-optional")


def check_project() -> None:
    if not Path("package.json").is_file():
        sys.exit(
            f"error: {Path.cwd()} has no package.json: run this in your project, or run `npm init` first"
        )
    for name in OTHER_LOCK_FILES:
        if Path(name).exists():
            sys.exit(
                f"error: this project has {name}, so npm should not change it\n"
                f"  run {Path(__file__).with_name('packages.py')} --out {VENDOR}\n"
                "  and add the two .tgz files with your package manager, qmesh-cli as an optional dependency"
            )


def pack(binary: Path, version: str, work: Path) -> Path:
    copy = work / "cli/bin" / EXECUTABLE
    copy.parent.mkdir(parents=True)
    shutil.copyfile(binary, copy)
    copy.chmod(0o755)
    return npm_binary(Contents(copy, own_licences() | notices(binary), commit_date()), version, work)


def install(package: Path, kind: str) -> None:
    VENDOR.mkdir(exist_ok=True)
    kept = shutil.copyfile(package, VENDOR / package.name)
    if subprocess.run([tool("npm"), "install", kind, f"./{kept.as_posix()}"]).returncode != 0:
        sys.exit(f"error: npm could not install {kept}; its output is above")


if __name__ == "__main__":
    main()

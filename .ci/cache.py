#!/usr/bin/env python3
"""Copies the builds of crates that others wrote from one directory of cargo to another.

    cache.py FROM TO

`.ci/run` saves them with this, and gives them to the next fresh clone. The crates of this repository are never copied: cargo
judges those by the times of their files, and would take the build of another commit for that of this one.
"""

import shutil
import sys
import time
import tomllib
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
WORKSPACES = (".", "examples/shop", "tests/bench", "tests/instructions")
PROFILES = ("debug", "release")
# Builds older than this are not copied, so unused versions leave the cache.
SECONDS_MAX = 30 * 24 * 3600


def crates_of_others() -> set[str]:
    locks = (tomllib.loads((REPOSITORY / workspace / "Cargo.lock").read_text()) for workspace in WORKSPACES)
    packages = [package for lock in locks for package in lock["package"]]
    ours = {package["name"] for package in packages if "source" not in package}
    return {package["name"] for package in packages} - ours


def copy_profile(source: Path, destination: Path, crates: set[str]) -> int:
    """Returns the number of builds. The names of a build's files end in the same hash, and their times are kept."""
    oldest, count = time.time() - SECONDS_MAX, 0
    for fingerprint in source.glob(".fingerprint/*"):
        crate, _, build = fingerprint.name.rpartition("-")
        if crate not in crates or fingerprint.stat().st_mtime < oldest:
            continue
        (destination / "deps").mkdir(parents=True, exist_ok=True)
        for file in source.glob(f"deps/*-{build}.*"):
            shutil.copy2(file, destination / "deps")
        # The fingerprint comes last: without it, cargo does not trust a copy that was interrupted.
        for folder in (source / "build" / fingerprint.name, fingerprint):
            if folder.is_dir():
                shutil.copytree(folder, destination / folder.relative_to(source))
        count += 1
    return count


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    source, destination, crates = Path(sys.argv[1]), Path(sys.argv[2]), crates_of_others()
    count = sum(copy_profile(source / profile, destination / profile, crates) for profile in PROFILES)
    print(f"{count} builds copied from {source} to {destination}")


if __name__ == "__main__":
    main()

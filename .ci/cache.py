"""Copies compiled third-party crates from one profile directory of cargo, such as target/debug, to another.

    cache.py FROM TO

`.ci/run` uses this to save its builds, and to restore them in a fresh clone. The crates of this repository are never copied:
cargo compares their modification times only, and would mistake the build of another commit for a current one.

TO ends up with the builds of FROM alone. Two directories may have different builds of one name, and a crate only links against
the build that it was compiled with.
"""

import shutil
import sys
import time
import tomllib
from collections import defaultdict
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
WORKSPACES = (".", "examples/shop", "tests/bench")
# Older builds expire, so unused versions leave the cache.
SECONDS_MAX = 30 * 24 * 3600


def third_party_crates() -> set[str]:
    locks = (tomllib.loads((REPOSITORY / workspace / "Cargo.lock").read_text()) for workspace in WORKSPACES)
    packages = [package for lock in locks for package in lock["package"]]
    ours = {package["name"] for package in packages if "source" not in package}
    return {package["name"] for package in packages} - ours


class Profile:
    """A profile directory. A build is named CRATE-HASH, and the names of its files contain the same hash."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.deps: dict[str, list[Path]] = defaultdict(list)
        for file in path.glob("deps/*.*"):
            self.deps[file.name.partition(".")[0].rpartition("-")[2]].append(file)

    def builds(self) -> set[str]:
        return {build.name for build in self.path.glob(".fingerprint/*")}

    def has_expired(self, build: str) -> bool:
        return (self.path / ".fingerprint" / build).stat().st_mtime < time.time() - SECONDS_MAX

    def version(self, build: str) -> dict[str, int]:
        return {file.name: file.stat().st_mtime_ns for file in self.path.glob(f".fingerprint/{build}/*")}

    def parts(self, build: str) -> list[Path]:
        """The fingerprint comes last: without it, cargo does not trust an interrupted copy."""
        parts = [*self.deps[build.rpartition("-")[2]], self.path / "build" / build, self.path / ".fingerprint" / build]
        return [part for part in parts if part.exists()]

    def remove(self, build: str) -> None:
        for part in reversed(self.parts(build)):
            if part.is_dir():
                shutil.rmtree(part)
            else:
                part.unlink()

    def copy(self, build: str, destination: Path) -> None:
        for part in self.parts(build):
            copy = destination / part.relative_to(self.path)
            copy.parent.mkdir(parents=True, exist_ok=True)
            (shutil.copytree if part.is_dir() else shutil.copy2)(part, copy)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    source, destination, crates = Profile(Path(sys.argv[1])), Profile(Path(sys.argv[2])), third_party_crates()
    current = {build for build in source.builds() if build.rpartition("-")[0] in crates and not source.has_expired(build)}
    changed = {build for build in current if source.version(build) != destination.version(build)}
    for build in (destination.builds() - current) | changed:
        destination.remove(build)
    for build in changed:
        source.copy(build, destination.path)
    print(f"{len(changed)} builds copied from {source.path} to {destination.path}")


if __name__ == "__main__":
    main()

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
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
WORKSPACES = (".", "examples/shop", "tests/bench")
# Older builds expire, so unused versions leave the cache.
SECONDS_MAX = 30 * 24 * 3600
# This part of a build is copied last and removed first: without it, cargo does not trust an incomplete build.
FINGERPRINT = "fingerprint"


def third_party_crates() -> set[str]:
    locks = (tomllib.loads((REPOSITORY / workspace / "Cargo.lock").read_text()) for workspace in WORKSPACES)
    packages = [package for lock in locks for package in lock["package"]]
    ours = {package["name"] for package in packages if "source" not in package}
    return {package["name"] for package in packages} - ours


class Profile:
    """A profile directory. A build is named CRATE/HASH, after its directory in `build`."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def builds(self) -> set[str]:
        return {f"{build.parent.name}/{build.name}" for build in self.path.glob("build/*/*") if (build / FINGERPRINT).is_dir()}

    def directory(self, build: str) -> Path:
        return self.path / "build" / build

    def has_expired(self, build: str) -> bool:
        return (self.directory(build) / FINGERPRINT).stat().st_mtime < time.time() - SECONDS_MAX

    def version(self, build: str) -> dict[str, int]:
        return {file.name: file.stat().st_mtime_ns for file in self.directory(build).glob(f"{FINGERPRINT}/*")}

    def remove(self, build: str) -> None:
        for part in (self.directory(build) / FINGERPRINT, self.directory(build)):
            if part.exists():
                shutil.rmtree(part)

    def copy(self, build: str, destination: Path) -> None:
        destination.mkdir(parents=True)
        for part in sorted(self.directory(build).iterdir(), key=lambda part: part.name == FINGERPRINT):
            (shutil.copytree if part.is_dir() else shutil.copy2)(part, destination / part.name)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    source, destination, crates = Profile(Path(sys.argv[1])), Profile(Path(sys.argv[2])), third_party_crates()
    current = {build for build in source.builds() if build.partition("/")[0] in crates and not source.has_expired(build)}
    changed = {build for build in current if source.version(build) != destination.version(build)}
    for build in (destination.builds() - current) | changed:
        destination.remove(build)
    for build in changed:
        source.copy(build, destination.directory(build))
    print(f"{len(changed)} builds copied from {source.path} to {destination.path}")


if __name__ == "__main__":
    main()

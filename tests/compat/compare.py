"""Compares the API of a workspace with the released listings, or prints its listing. `check` runs this.

    compare.py WORKSPACE DIRECTORY_OF_JSON [--record]
"""

import json
import subprocess
import sys
from pathlib import Path

from exports import exported_names
from listing import Api

RELEASED = Path(__file__).resolve().parent / "api"


def listing(workspace: Path, documents: Path, *, is_release: bool) -> list[str]:
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version", "1"], cwd=workspace)
    files, features = [], []
    for package in json.loads(metadata)["packages"]:
        top = Path(package["manifest_path"]).relative_to(workspace).parts[0]
        if top in ("tests", "examples"):
            continue
        files += [documents / f"{target['name']}.json" for target in package["targets"] if target["kind"][0] in ("lib", "proc-macro")]
        features += [f"{package['name']}: feature {name}" for name in package["features"] if not name.startswith("__")]
        features += [f"{package['name']}: default feature {name}" for name in package["features"].get("default", [])]
    return sorted(features) + exported_names(workspace) + Api(files, is_release=is_release).lines()


def main() -> None:
    is_release = sys.argv[3:] == ["--record"]
    lines = listing(Path(sys.argv[1]).resolve(), Path(sys.argv[2]), is_release=is_release)
    if is_release:
        print("\n".join(lines))
        return
    releases = sorted(RELEASED.glob("*.txt"))
    if not releases:
        sys.exit(f"{RELEASED} has no listing")
    # An implementation for every lifetime includes the one for `'static`.
    kept = {*lines, *(line.replace("impl Deserialize<'de>", "impl Deserialize<'static>") for line in lines)}
    for release in releases:
        promised = release.read_text().splitlines()
        broken = sorted(set(promised) - kept)
        for line in broken:
            today = [other for other in lines if other.startswith(line.split(": ")[0] + ": ") and ": impl" not in other]
            print(f"missing: {line}", *(f"  today: {other}" for other in today), sep="\n")
        if broken:
            sys.exit(f"{len(broken)} promises of {release.stem} are broken; keep the old API, and add the new one beside it")
        print(f"all {len(promised)} promises of {release.stem} hold")


if __name__ == "__main__":
    main()

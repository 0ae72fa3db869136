"""Reports the number of functions that the runtime compiles to, on which the time of every build depends.

    code_size.py DIRECTORY

DIRECTORY is the profile directory of `cargo demo`. Each instance of a generic function counts.
"""

import subprocess
import sys
from collections import Counter
from pathlib import Path

LISTED_MAX = 10


def functions(library: Path) -> Counter[str]:
    """Counts the instances of each function."""
    command = ["nm", "--quiet", "--defined-only", "--demangle", str(library)]
    listing = subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout
    symbols = (line.split(maxsplit=2) for line in listing.splitlines())
    return Counter(symbol[2] for symbol in symbols if len(symbol) == 3 and symbol[1] in ("t", "T"))


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    libraries = list(Path(sys.argv[1]).glob("build/qmesh/*/out/libqmesh-*.rlib"))
    if not libraries:
        print(f"{sys.argv[1]} has no build of the runtime; run `cargo demo --version`")
        return
    instances = functions(max(libraries, key=lambda path: path.stat().st_mtime))
    print(f"the runtime has {instances.total():,} functions; these have the most instances:")
    for name, count in instances.most_common(LISTED_MAX):
        print(f"{count:6} {name}")


if __name__ == "__main__":
    main()

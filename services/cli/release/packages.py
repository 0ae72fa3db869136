#!/usr/bin/env python3
"""Builds the packages for Python and Node.js, with the binary for this platform.

    packages.py [--binary QMESH] [--out DIR]

Writes the wheel `qmesh-sdk`, and the npm packages `@qmesh/node` and `@qmesh/cli-PLATFORM-ARCH`, to DIR (by default
`target/packages`). Without `--binary`, the binary is built with the `dist` profile. Requires pip, npm and bash
(Git's, on Windows), and `strip` on other systems. With `--binary`, cargo only collects the dependencies' licences.
"""

import argparse
import base64
import hashlib
import importlib.util
import json
import platform
import re
import shutil
import sys
import sysconfig
import tempfile
import time
import tomllib
import zipfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from release import EXECUTABLE, ROOT, archive, build, commit_date, glibc, licences, run, strip, write

PYTHON = ROOT / "services/python"
NODE = ROOT / "services/typescript"
OWN_LICENCES = ["LICENSE-MIT", "LICENSE-APACHE"]
NOTICES = "LICENSES-OF-DEPENDENCIES"
NPM_ARCHITECTURES = {"x86_64": "x64", "amd64": "x64", "aarch64": "arm64", "arm64": "arm64"}
# A larger binary is a debug build, for which speed matters more than size.
RELEASE_BYTES_MAX = 100_000_000
BINARY_README = """\
# {name}

{description}

Install it as an optional dependency beside `@qmesh/node` of the same version. `npx qmesh --help` then lists
the commands. In qmesh's repository, `docs/start/typescript.md` is the tutorial, and the code is in `services/cli`.

The licence is MIT or Apache-2.0, at your option.
"""


@dataclass(frozen=True)
class Contents:
    """What the wheel and the npm package of the binary share."""

    binary: Path
    licences: dict[str, str]
    date: int

    @property
    def compression_level(self) -> int:
        return 9 if self.binary.stat().st_size <= RELEASE_BYTES_MAX else 1


def main() -> None:
    parser = argparse.ArgumentParser(description="Builds the packages for Python and Node.js.")
    parser.add_argument("--binary", type=Path, help="a binary for this platform that was built already")
    parser.add_argument("--out", type=Path, default=ROOT / "target/packages")
    given = parser.parse_args()
    binary, out = (given.binary or build()).resolve(), given.out.resolve()
    version = common_version(binary)
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as pool:
        work = Path(folder)
        texts = own_licences()
        date = commit_date()
        library = pool.submit(npm_library, texts, work)
        strip(binary, work / "cli/bin" / EXECUTABLE)
        contents = Contents(work / "cli/bin" / EXECUTABLE, texts | notices(binary), date)
        jobs = [pool.submit(wheel, contents, work), library, pool.submit(npm_binary, contents, version, work)]
        files = [job.result() for job in jobs]
        out.mkdir(parents=True, exist_ok=True)
        # The manual installs by these patterns, so each must match one file.
        for pattern in ["qmesh_sdk-*.whl", "qmesh-node-*.tgz", "qmesh-cli-*.tgz"]:
            for old in out.glob(pattern):
                old.unlink()
        for file in files:
            print(f"{file.stat().st_size / 1e6:6.1f} MB  {shutil.move(file, out / file.name)}")


def own_licences() -> dict[str, str]:
    return {name: (ROOT / name).read_text(encoding="utf-8") for name in OWN_LICENCES}


def notices(binary: Path) -> dict[str, str]:
    """Returns the licences of the binary's dependencies, which a release's archive and Debian package bring along."""
    released = binary.parent.parent / "share/doc/qmesh" / NOTICES
    if released.is_file():
        return {NOTICES: released.read_text(encoding="utf-8")}
    if shutil.which("cargo"):
        return {NOTICES: licences()}
    print(f"warning: without cargo or {released}, the packages lack the licences of the binary's dependencies: do not distribute them", file=sys.stderr)
    return {}


def common_version(binary: Path) -> str:
    version = run(binary, "--version").split()[1]
    manifest = json.loads((NODE / "package.json").read_bytes())
    stated = {
        "qmesh-sdk": tomllib.loads((PYTHON / "pyproject.toml").read_text(encoding="utf-8"))["project"]["version"],
        manifest["name"]: manifest["version"],
    }
    for name, other in stated.items():
        if other != version:
            sys.exit(f"error: the binary has version {version}, but {name} has {other}")
    return version


def wheel(contents: Contents, work: Path) -> Path:
    """Builds the pure wheel with its own backend, and adds the binary and the platform's tag."""
    source = work / "python"
    shutil.copytree(PYTHON / "src", source / "src", ignore=shutil.ignore_patterns("__pycache__", "bin"))
    # Outside the checkout, the hook adds no binary.
    for name in ["pyproject.toml", "hatch_build.py", "README.md"]:
        shutil.copy(PYTHON / name, source)
    # The backend finds licence files by their names.
    for name, text in contents.licences.items():
        write(source / name, text)
    isolation = ["--no-build-isolation"] if importlib.util.find_spec("hatchling") else []
    run(sys.executable, "-m", "pip", "wheel", "--quiet", "--disable-pip-version-check", "--no-deps", *isolation, "--wheel-dir", source / "dist", source)
    [pure] = (source / "dist").iterdir()
    with zipfile.ZipFile(pure) as packed:
        files = {name: packed.read(name) for name in packed.namelist()}

    distribution, tag = pure.name.removesuffix("-py3-none-any.whl"), f"py3-none-{platform_tag(contents.binary)}"
    executable, metadata, record = f"qmesh/bin/{EXECUTABLE}", f"{distribution}.dist-info/WHEEL", f"{distribution}.dist-info/RECORD"
    files = {executable: contents.binary.read_bytes(), **files}
    files[metadata] = files[metadata].replace(b"py3-none-any", tag.encode()).replace(b"Root-Is-Purelib: true", b"Root-Is-Purelib: false")
    del files[record]
    files[record] = "".join([*(f"{name},sha256={digest(data)},{len(data)}\n" for name, data in files.items()), f"{record},,\n"]).encode()

    path = work / f"{distribution}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as packed:
        for name, data in files.items():
            member = zipfile.ZipInfo(name, time.gmtime(contents.date)[:6])
            member.external_attr = (0o100755 if name == executable else 0o100644) << 16
            packed.writestr(member, data, zipfile.ZIP_DEFLATED, contents.compression_level)
    return path


def digest(data: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()


def platform_tag(binary: Path) -> str:
    """Names the oldest system that runs the binary."""
    match platform.system():
        case "Linux":
            version = glibc(binary)
            system = f"manylinux_{version.replace('.', '_')}" if version else "musllinux_1_1"
            return f"{system}_{platform.machine()}"
        case "Darwin":
            [(major, minor)] = re.findall(r"(?:\bminos|LC_VERSION_MIN_MACOSX\s+cmdsize \d+\s+version) (\d+)\.(\d+)", run("otool", "-l", binary))
            # From macOS 11, pip knows only major versions.
            return f"macosx_{major}_{minor if major == '10' else 0}_{platform.machine()}"
        case _:
            return re.sub(r"[-.]", "_", sysconfig.get_platform())


def npm_library(texts: dict[str, str], work: Path) -> Path:
    run(tool("bash"), (NODE / "build").as_posix())
    package = work / "node"
    manifest = json.loads((NODE / "package.json").read_bytes())
    for name in manifest["files"]:
        shutil.copytree(NODE / name, package / name)
    shutil.copy(NODE / "README.md", package)
    for name, text in texts.items():
        write(package / name, text)
    write(package / "package.json", json.dumps(manifest | {"files": [*manifest["files"], *texts]}, indent=2) + "\n")
    return work / run(tool("npm"), "pack", "--silent", "--pack-destination", work, package).strip()


def npm_binary(contents: Contents, version: str, work: Path) -> Path:
    """Packs the binary without `npm pack`, which always uses the slowest compression."""
    package, architecture = contents.binary.parents[1], NPM_ARCHITECTURES[platform.machine().lower()]
    is_musl = platform.system() == "Linux" and glibc(contents.binary) is None
    name = f"cli-{sys.platform}-{architecture}{'-musl' if is_musl else ''}"
    manifest = {
        "name": f"@qmesh/{name}",
        "version": version,
        "description": f"The qmesh command for {platform.system()} on {architecture}, which @qmesh/node runs.",
        "license": "MIT OR Apache-2.0",
        "os": [sys.platform],
        "cpu": [architecture],
        **({"libc": ["musl" if is_musl else "glibc"]} if platform.system() == "Linux" else {}),
        # Yarn cannot run a binary from its zip files.
        "preferUnplugged": True,
    }
    texts = {
        "package.json": json.dumps(manifest, indent=2) + "\n",
        "README.md": BINARY_README.format_map(manifest),
    }
    for file, text in (contents.licences | texts).items():
        write(package / file, text)
    path = work / f"qmesh-{name}-{version}.tgz"
    archive(package, "package", path, contents.date, contents.compression_level)
    return path


def tool(name: str) -> str:
    """Searches the PATH. Windows by itself finds no `npm.cmd`, and prefers WSL's bash."""
    return shutil.which(name) or sys.exit(f"error: {name} is not on the PATH")


if __name__ == "__main__":
    main()
